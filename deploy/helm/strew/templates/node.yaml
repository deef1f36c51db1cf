{{- $name := printf "%s-node" (include "strew.name" .) }}
{{- $role := dict "root" . "values" .Values.node "role" "node" "data" "/machine/data" }}
{{- $resources := include "strew.resources" (list .Values.node.resources "50m" "128Mi") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  {{- include "strew.headless" . | nindent 2 }}
  selector:
    {{- include "strew.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - {name: strew, port: {{ .Values.node.port }}, targetPort: strew, protocol: TCP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  selector:
    matchLabels:
      {{- include "strew.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  updateStrategy:
    rollingUpdate:
      maxUnavailable: {{ .Values.node.maxUnavailable }}
  template:
    metadata:
      {{- include "strew.podMetadata" $role | nindent 6 }}
    spec:
      # Machines send to each other: pods with addresses of their own would cost a hop, and pass a NAT.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      serviceAccountName: {{ include "strew.name" . }}
      {{- include "strew.pod" $role | nindent 6 }}
      initContainers:
        # The kubelet makes the folder for root alone.
        - name: folders
          {{- include "strew.imageFields" . | nindent 10 }}
          command: [/bin/sh, -ec, "cd /machine; mkdir -p data files; chown 7300:7300 data files"]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [CHOWN]
          {{- $resources | nindent 10 }}
          volumeMounts:
            - {name: machine, mountPath: /machine}
        {{- if .Values.zones.label }}
        {{- include "strew.zoneContainer" . | nindent 8 }}
        {{- $resources | nindent 10 }}
        {{- end }}
      containers:
        - name: strew
          {{- include "strew.process" $role | nindent 10 }}
          {{- $resources | nindent 10 }}
          volumeMounts:
            {{- include "strew.mounts" .Values.node | nindent 12 }}
            - {name: tmp, mountPath: /tmp}
            - {name: machine, mountPath: /machine}
        {{- if (.Values.mirror).enabled }}
        {{- include "strew.runtimeContainer" . | nindent 8 }}
        {{- end }}
        {{- if (.Values.volumes).enabled }}
        {{- include "strew.volumesContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if (.Values.volumes).enabled }}
        {{- include "strew.kubeletVolumes" . | nindent 8 }}
        {{- end }}
        {{- if (.Values.mirror).enabled }}
        {{- include "strew.runtimeVolumes" . | nindent 8 }}
        {{- end }}
        {{- include "strew.volumes" $role | nindent 8 }}
        - {name: tmp, emptyDir: {}}
        - name: machine
          hostPath:
            path: {{ .Values.node.path }}
            type: DirectoryOrCreate

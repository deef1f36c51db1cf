{{- $name := printf "%s-node" (include "strew.name" .) }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  selector:
    {{- include "strew.labels" . | nindent 4 }}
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
      {{- include "strew.labels" . | nindent 6 }}
      app.kubernetes.io/component: node
  updateStrategy:
    rollingUpdate:
      maxUnavailable: {{ .Values.node.maxUnavailable }}
  template:
    metadata:
      labels:
        {{- include "strew.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
      annotations:
        kubectl.kubernetes.io/default-container: strew
        checksum/settings: {{ include (print $.Template.BasePath "/settings.yaml") . | sha256sum }}
    spec:
      # Machines send to each other: pods with addresses of their own would cost a hop, and pass a NAT.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- with .Values.node.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- include "strew.pod" (dict "root" . "values" .Values.node) | nindent 6 }}
      initContainers:
        # The kubelet makes the folder for root alone.
        - name: folders
          image: {{ include "strew.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/bin/sh, -ec, "cd /machine; mkdir -p data files; chown 7300:7300 data files"]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [CHOWN]
          volumeMounts:
            - {name: machine, mountPath: /machine}
        {{- if .Values.zones.label }}
        {{- include "strew.zoneContainer" . | nindent 8 }}
        {{- end }}
      containers:
        - name: strew
          {{- include "strew.process" (dict "root" . "values" .Values.node "role" "node" "data" "/machine/data") | nindent 10 }}
          volumeMounts:
            {{- include "strew.mounts" . | nindent 12 }}
            - {name: machine, mountPath: /machine}
        {{- if (.Values.mirror).enabled }}
        {{- include "strew.runtimeContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if (.Values.mirror).enabled }}
        {{- include "strew.runtimeVolumes" . | nindent 8 }}
        {{- end }}
        {{- include "strew.volumes" . | nindent 8 }}
        - name: machine
          hostPath:
            path: {{ .Values.node.path }}
            type: DirectoryOrCreate

{{- $name := printf "%s-serve" (include "strew.name" .) }}
{{- $role := dict "root" . "values" .Values.serve "role" "serve" "data" "/data/strew" }}
{{- $resources := include "strew.resources" (list .Values.serve.resources "100m" "256Mi") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: serve
spec:
  {{- include "strew.headless" . | nindent 2 }}
  publishNotReadyAddresses: true
  selector:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: serve
  ports:
    - {name: strew, port: {{ .Values.serve.port }}, targetPort: strew, protocol: TCP}
    - {name: gossip, port: {{ .Values.serve.port }}, targetPort: gossip, protocol: UDP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
    app.kubernetes.io/component: serve
spec:
  replicas: 1
  serviceName: {{ $name }}
  selector:
    matchLabels:
      {{- include "strew.labels" . | nindent 6 }}
      app.kubernetes.io/component: serve
  template:
    metadata:
      labels:
        {{- include "strew.labels" . | nindent 8 }}
        app.kubernetes.io/component: serve
      annotations:
        {{- include "strew.annotations" $role | nindent 8 }}
    spec:
      {{- include "strew.pod" $role | nindent 6 }}
      {{- with .Values.serve.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.zones.label }}
      initContainers:
        {{- include "strew.zoneContainer" . | nindent 8 }}
        {{- $resources | nindent 10 }}
      {{- end }}
      containers:
        - name: strew
          {{- include "strew.process" $role | nindent 10 }}
          {{- $resources | nindent 10 }}
          volumeMounts:
            {{- include "strew.mounts" .Values.serve | nindent 12 }}
            - {name: data, mountPath: /data}
      volumes:
        {{- include "strew.volumes" $role | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.serve.storage.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.serve.storage.size }}

{{- $name := printf "%s-serve" (include "strew.name" .) }}
{{- $role := dict "root" . "values" .Values.serve "role" "serve" "data" "/data/strew" }}
{{- $resources := include "strew.resources" (list .Values.serve.resources "100m" "256Mi") }}
{{- $replicas := .Values.serve.replicas | default 1 | int }}
{{- if gt $replicas 1 }}
{{- if not (or (.Values.serve.database).existingSecret (.Values.serve.settings).state) }}
{{- fail "several trackers need a database: set serve.database.existingSecret" }}
{{- end }}
{{- /* Kubernetes would start the new trackers first, and they would fill the empty database with new keys. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if not (or (toJson .spec.template | contains "STREW_STATE") ($.Values.serve.settings).state) }}
{{- fail "upgrade with serve.database.existingSecret first, so that the tracker copies its state; then raise serve.replicas" }}
{{- end }}
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "strew.selector" . | nindent 6 }}
      app.kubernetes.io/component: serve
---
{{- end }}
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
    {{- include "strew.selector" . | nindent 4 }}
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
  replicas: {{ $replicas }}
  serviceName: {{ $name }}
  selector:
    matchLabels:
      {{- include "strew.selector" . | nindent 6 }}
      app.kubernetes.io/component: serve
  template:
    metadata:
      {{- include "strew.podMetadata" $role | nindent 6 }}
    spec:
      serviceAccountName: {{ include "strew.serveAccount" . }}
      automountServiceAccountToken: true # for the container `access`
      {{- include "strew.pod" $role | nindent 6 }}
      {{- if gt $replicas 1 }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" .Values.zones.label | compact | uniq }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "strew.selector" $ | nindent 14 }}
              app.kubernetes.io/component: serve
        {{- end }}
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
        {{- include "strew.accessContainer" . | nindent 8 }}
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

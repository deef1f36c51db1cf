{{- $name := include "strew.name" . }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  jobLabel: app.kubernetes.io/name # the alerts are for the job "strew"
  selector:
    matchLabels:
      {{- include "strew.selector" $ | nindent 6 }}
  {{- if $.Values.zones.label }}
  attachMetadata:
    node: true
  {{- end }}
  endpoints:
    - port: strew
      interval: {{ .interval }}
      authorization:
        credentials: {name: {{ .tokenSecret }}, key: token}
      scheme: https
      tlsConfig:
        serverName: node.strew.internal # all certificates of the fleet have this name
        ca:
          secret: {name: {{ include "strew.joinSecret" $ }}, key: ca.pem}
      {{- if $.Values.zones.label }}
      # Each rule appends one level to the zone, if the machine has that label. None is shortened.
      relabelings:
        {{- range include "strew.zoneLabels" $ | splitList " " }}
        - sourceLabels: [zone, __meta_kubernetes_node_label_{{ regexReplaceAll "[^a-zA-Z0-9_]" . "_" }}]
          separator: /
          regex: "/?(.*[^/])/?"
          targetLabel: zone
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.alerts }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $.Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    {{- include "strew.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  strew.json: |
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "strew.name" . }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
data:
  {{- with .Values.caBundle }}
  ca.pem: {{ quote . }}
  {{- end }}
  config.toml: |
    {{- include "strew.serveSettings" . | nindent 4 }}

    {{- include "strew.nodeSettings" . | nindent 4 }}

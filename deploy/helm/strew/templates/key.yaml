{{- if and (include "strew.keySecret" .) (not .Values.fleetKey.existingSecret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "strew.keySecret" . }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
type: Opaque
data:
  fleet.key: {{ .Values.fleetKey.value | b64enc }}
{{- end }}

{{- $critical := list }}
{{- range list .Values.node.priorityClassName .Values.serve.priorityClassName | compact | uniq }}
{{- if hasPrefix "system-" . }}
{{- $critical = append $critical . }}
{{- end }}
{{- end }}
{{- with $critical }}
# Some clusters, such as those of GKE, admit critical pods only in a namespace with a quota for their class.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "strew.name" $ }}-critical
  labels:
    {{- include "strew.labels" $ | nindent 4 }}
spec:
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ toJson . }}}
{{- end }}

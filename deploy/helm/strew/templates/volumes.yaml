{{- if (.Values.volumes).enabled }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ include "strew.name" . }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
spec:
  volumeLifecycleModes: [Ephemeral]
  attachRequired: false
  podInfoOnMount: true # the kubelet tells the driver the pod's namespace
  fsGroupPolicy: None # all users can read the files as they are
{{- end }}

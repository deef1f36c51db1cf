apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}
spec:
  nodeSelector: {{ toJson .Values.nodeSelector }}
  initContainers:
    {{- include "strew.fetch" (merge (dict
        "image" (printf "%s:%s" .Values.strewRepository (.Values.strewTag | default .Chart.AppVersion))
        "reference" .Values.reference
        "volume" "models") .Values.access) | nindent 4 }}
  containers:
    - name: server
      image: {{ .Values.image }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
        seccompProfile: {type: RuntimeDefault}
      volumeMounts:
        - {name: models, mountPath: /models, readOnly: true}
  volumes:
    - name: models
      emptyDir: {}

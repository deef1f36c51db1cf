{{- if .Values.networkPolicy.enabled }}
# Nodes are on the machines' own network, to which no policy applies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "strew.name" . }}-serve
  labels:
    {{- include "strew.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "strew.selector" . | nindent 6 }}
      app.kubernetes.io/component: serve
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- toYaml .Values.networkPolicy.from | nindent 8 }}
        - podSelector: # the trackers reach each other
            matchLabels:
              {{- include "strew.selector" . | nindent 14 }}
              app.kubernetes.io/component: serve
      ports:
        - {port: strew, protocol: TCP}
        - {port: gossip, protocol: UDP}
{{- end }}

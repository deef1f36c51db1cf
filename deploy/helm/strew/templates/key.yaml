{{- $name := include "strew.keySecret" . }}
{{- if .Values.fleetKey.existingSecret }}
{{- else if .Values.fleetKey.value }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
  annotations:
    # Without the key the data of serve and of all machines is of no use to a later installation.
    helm.sh/resource-policy: keep
type: Opaque
data:
  fleet.key: {{ .Values.fleetKey.value | b64enc }}
{{- else }}
{{- /* A job makes the key in the cluster, unless it is there. So the chart renders the same each time. */}}
{{- $job := printf "%s-key" $name }}
apiVersion: v1
kind: ServiceAccount
{{ include "strew.hook" (list . $job -1) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "strew.hook" (list . $job -1) }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]} # this verb cannot be limited to a name
  - {apiGroups: [""], resources: [secrets], verbs: [patch], resourceNames: [{{ $name }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "strew.hook" (list . $job -1) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $job }}}
subjects:
  - {kind: ServiceAccount, name: {{ $job }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
{{ include "strew.hook" (list . $job 0) }}
spec:
  ttlSecondsAfterFinished: 300 # for tools that know no hooks: a job cannot be changed
  template:
    metadata:
      {{- include "strew.podMetadata" (dict "root" . "values" .Values.serve "role" "key") | nindent 6 }}
    spec:
      restartPolicy: OnFailure
      serviceAccountName: {{ $job }}
      {{- include "strew.pod" (dict "root" . "values" .Values.serve) | nindent 6 }}
      containers:
        - name: strew
          {{- include "strew.imageFields" . | nindent 10 }}
          command:
            - python3
            - -c
            - |
              {{- include "strew.kubernetesClient" . | nindent 14 }}
              import secrets

              name, namespace = "{{ $name }}", "{{ .Release.Namespace }}"
              path = f"namespaces/{namespace}/secrets"
              metadata = {
                  # With these Helm may take the Secret over, if fleetKey.value is set later.
                  "labels": {"app.kubernetes.io/managed-by": "Helm"},
                  "annotations": {
                      "meta.helm.sh/release-name": "{{ .Release.Name }}",
                      "meta.helm.sh/release-namespace": namespace,
                      # Earlier charts had the Secret among their manifests.
                      "argocd.argoproj.io/sync-options": "Prune=false",
                      "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
                  },
              }
              key = {"fleet.key": secrets.token_hex(32)}
              try:
                  kubernetes("POST", path, {"metadata": {"name": name, **metadata}, "stringData": key})
                  print(f"made a fleet key in the Secret {name}")
              except urllib.error.HTTPError as error:
                  if error.code != 409:
                      raise
                  kubernetes("PATCH", f"{path}/{name}", {"metadata": metadata})
                  print(f"the fleet key in the Secret {name} stays")
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "strew.confined" . | nindent 12 }}
          {{- include "strew.resources" (list .Values.serve.resources "10m" "64Mi") | nindent 10 }}
{{- end }}

{{- $name := include "strew.name" . }}
{{- $serve := dict "allow-host" (list (include "strew.serveHost" .) (printf "%s-serve" $name)) }}
{{- $node := dict "join" (list (printf "%s:%v" (include "strew.serveHost" .) .Values.serve.port)) "follow" .Values.node.follow }}
{{- $ofServe := deepCopy (.Values.serve.settings | default dict) }}
{{- $ofNode := deepCopy (.Values.node.settings | default dict) }}
{{- if (.Values.mirror).enabled }}
{{- include "strew.extend" (list $ofNode "mirror" (list "oci")) }}
{{- include "strew.extend" (list $ofNode "oci-skip" (list .Values.image.repository)) }}
{{- /* serve needs these two for `strew push oci://`. */}}
{{- range list $ofServe $ofNode }}
{{- include "strew.extend" (list . "mirror-upstream" $.Values.mirror.registries) }}
{{- $_ := merge . (dict "oci-private" ($.Values.mirror.private | default "skip")) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "strew.labels" . | nindent 4 }}
data:
  config.toml: |
    [serve]
    {{- range $key, $value := merge $ofServe $serve }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}

    [node]
    {{- range $key, $value := merge $ofNode $node }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}

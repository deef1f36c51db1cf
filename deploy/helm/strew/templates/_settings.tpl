{{- /* Adds values to a setting that may have several: (list SETTINGS KEY VALUES). */ -}}
{{- define "strew.extend" -}}
{{- $given := get (first .) (index . 1) | default list }}
{{- $given = kindIs "slice" $given | ternary $given (list $given) }}
{{- with last . }}
{{- $_ := set (first $) (index $ 1) (concat $given .) }}
{{- end }}
{{- end }}

{{- /* Completes the settings of a role with those that both have, and writes them in TOML: (list ROOT SETTINGS). */ -}}
{{- define "strew.section" -}}
{{- $settings := last . }}
{{- with (first .).Values.mirror }}
{{- if .enabled }}
{{- /* serve needs these two for `strew push oci://`. */}}
{{- include "strew.extend" (list $settings "mirror-upstream" .registries) }}
{{- $_ := merge $settings (dict "oci-private" (.private | default "skip")) }}
{{- end }}
{{- end }}
{{- range $key, $value := $settings }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{- define "strew.serveSettings" -}}
{{- $settings := deepCopy (.Values.serve.settings | default dict) }}
{{- /* The tracker cannot delete what is published, so it keeps clear of the 15 % below which the kubelet evicts pods. */}}
{{- if not (hasKey $settings "keep-free") }}
{{- $_ := set $settings "keep-free" "20%" }}
{{- end }}
{{- $service := printf "%s-serve" (include "strew.name" .) }}
{{- $host := include "strew.serveHost" . }}
{{- $full := printf "%s.%s" $host (.Values.clusterDomain | default "cluster.local") }}
{{- include "strew.extend" (list $settings "allow-host" (list $service (printf "%s.%s" $service .Release.Namespace) $host $full)) }}
{{- include "strew.extend" (list $settings "allow-host" (without (include "strew.trackerHosts" . | splitList " ") $host)) -}}
[serve]
{{- include "strew.section" (list . $settings) }}
{{- end }}

{{- define "strew.nodeSettings" -}}
{{- $settings := deepCopy (.Values.node.settings | default dict) }}
{{- /*
A node deletes its cache below four thirds of this, which is 20 %. Below 15 % the kubelet deletes unused
images, and then evicts pods. With more, a download could wait where neither makes room.
*/}}
{{- if not (hasKey $settings "keep-free") }}
{{- $_ := set $settings "keep-free" "15%" }}
{{- end }}
{{- $join := list }}
{{- range include "strew.trackerHosts" . | splitList " " }}
{{- $join = append $join (printf "%s:%v" . $.Values.serve.port) }}
{{- end }}
{{- $_ := set $settings "join" $join }}
{{- if kindIs "slice" .Values.node.follow }}
{{- with .Values.node.follow }}{{ $_ := set $settings "follow" . }}{{ end }}
{{- else if not (.Values.volumes).enabled }}
{{- $_ := set $settings "follow" (list "*") }}
{{- end }}
{{- if (.Values.mirror).enabled }}
{{- include "strew.extend" (list $settings "mirror" (list "oci")) }}
{{- include "strew.extend" (list $settings "oci-skip" (list .Values.image.repository)) }}
{{- end -}}
[node]
{{- include "strew.section" (list . $settings) }}
{{- end }}

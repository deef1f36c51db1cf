{{- /* `helm upgrade --reuse-values` takes no defaults from values.yaml. */ -}}
{{- define "strew.runtime" -}}
{{ .Values.mirror.runtime | default "containerd" }}
{{- end }}

{{- /* The one folder of the machine that is written to. That above it is only read: it has the runtime's other settings. */ -}}
{{- define "strew.runtimeFolder" -}}
{{- $hosts := .Values.mirror.hostsDir | default "/etc/containerd/certs.d" | clean }}
{{- eq (include "strew.runtime" .) "containerd" | ternary $hosts "/etc/containers/registries.conf.d" }}
{{- end }}

{{- /*
Gives the runtime the mirror only while the node of this pod answers. So the images of the next pod,
that of its sandbox too, come from their registries, and a node that hangs gets no new pulls.
It is root to own the files, but has no capability, no key and no socket of the runtime.
*/ -}}
{{- define "strew.runtimeContainer" -}}
{{- $folder := include "strew.runtimeFolder" . -}}
- name: runtime
  {{- include "strew.imageFields" . | nindent 2 }}
  command: [strew, mirror, install, {{ include "strew.runtime" . }}]
  args:
    - --watch
    - --listen=127.0.0.1:{{ .Values.node.port }}
    - --root=/host
    {{- if eq (include "strew.runtime" .) "containerd" }}
    - {{ printf "--hosts-dir=%s" $folder | quote }}
    {{- end }}
  securityContext:
    runAsNonRoot: false
    runAsUser: 0
    runAsGroup: 0
    {{- include "strew.confined" . | nindent 4 }}
  {{- include "strew.resources" (list .Values.mirror.resources "10m" "64Mi") | nindent 2 }}
  volumeMounts:
    - {name: runtime-settings, mountPath: {{ printf "/host%s" (dir $folder) | quote }}, readOnly: true}
    - {name: runtime-mirrors, mountPath: {{ printf "/host%s" $folder | quote }}}
{{- end }}

{{- define "strew.runtimeVolumes" -}}
{{- $folder := include "strew.runtimeFolder" . -}}
- name: runtime-settings
  hostPath: {path: {{ dir $folder | quote }}, type: DirectoryOrCreate}
- name: runtime-mirrors
  hostPath: {path: {{ quote $folder }}, type: DirectoryOrCreate}
{{- end }}

{{- define "strew.kubeletDir" -}}
{{ .Values.volumes.kubeletDir | default "/var/lib/kubelet" | clean }}
{{- end }}

{{- /*
The CSI driver. Kubernetes passes only the mounts of a privileged container on to the machine.
It gets no key: it asks the node of its pod, at a socket that the data folder names.
*/ -}}
{{- define "strew.volumesContainer" -}}
{{- $kubelet := include "strew.kubeletDir" . -}}
- name: volumes
  {{- include "strew.imageFields" . | nindent 2 }}
  command: [strew, csi]
  args:
    - --driver={{ include "strew.name" . }}
    - {{ printf "--kubelet=%s" $kubelet | quote }}
    - --data=/machine/data
    {{- range $namespace, $patterns := .Values.volumes.namespaces }}
    {{- range $patterns }}
    - {{ printf "--allow=%s=%s" $namespace . | quote }}
    {{- end }}
    {{- end }}
  # The driver tries a mount every ten seconds, and writes the result. Kubernetes shows it as an event.
  readinessProbe:
    exec:
      command:
        - /bin/sh
        - -c
        - |
          test -n "$(find "$0" -mmin -1 2> /dev/null)" || { echo "the driver is starting, or hangs"; exit 1; }
          cat "$0"
          test "$(cat "$0")" = ready
        - /tmp/{{ include "strew.name" . }}.readiness
    periodSeconds: 5
    timeoutSeconds: 5
  terminationMessagePolicy: FallbackToLogsOnError
  securityContext:
    privileged: true
    runAsNonRoot: false
    runAsUser: 0
    runAsGroup: 0
    readOnlyRootFilesystem: true
  {{- include "strew.resources" (list .Values.volumes.resources "10m" "64Mi") | nindent 2 }}
  volumeMounts:
    - {name: machine, mountPath: /machine, readOnly: true}
    - {name: volumes-tmp, mountPath: /tmp}
    - {name: kubelet-plugins, mountPath: {{ printf "%s/plugins_registry" $kubelet | quote }}}
    - {name: kubelet-pods, mountPath: {{ printf "%s/pods" $kubelet | quote }}, mountPropagation: Bidirectional}
{{- end }}

{{- define "strew.kubeletVolumes" -}}
{{- $kubelet := include "strew.kubeletDir" . -}}
- {name: volumes-tmp, emptyDir: {medium: Memory}}
- name: kubelet-plugins
  hostPath: {path: {{ printf "%s/plugins_registry" $kubelet | quote }}, type: Directory}
- name: kubelet-pods
  hostPath: {path: {{ printf "%s/pods" $kubelet | quote }}, type: Directory}
{{- end }}

{{- define "strew.name" -}}
{{- if contains "strew" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-strew{{ end }}
{{- end }}

{{- define "strew.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "strew.labels" -}}
app.kubernetes.io/name: strew
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "strew.keySecret" -}}
{{ .Values.fleetKey.existingSecret | default (include "strew.name" .) }}
{{- end }}

{{- define "strew.loginSecret" -}}
{{ if (.Values.mirror).enabled }}{{ .Values.mirror.existingSecret | default "" }}{{ end }}
{{- end }}

{{- define "strew.serveHost" -}}
{{ include "strew.name" . }}-serve.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* A Service whose name resolves to the addresses of its pods. */ -}}
{{- define "strew.headless" -}}
clusterIP: None
{{- with .Values.ipFamily }}
ipFamilies: [{{ . }}]
{{- end }}
{{- end }}

{{- /*
The resources of a container: (list GIVEN CPU MEMORY). The default requests are not in values.yaml,
because Helm would merge them with given limits, which may be lower.
*/ -}}
{{- define "strew.resources" -}}
resources:
  {{- first . | default (dict "requests" (dict "cpu" (index . 1) "memory" (last .))) | toYaml | nindent 2 }}
{{- end }}

{{- /* The annotations of the pods of `role`. A pod restarts when something changes that it reads only at its start. */ -}}
{{- define "strew.annotations" -}}
{{- $read := list (include (printf "strew.%sSettings" .role) .root) .root.Values.fleetKey.value (.root.Values.caBundle | default "") }}
{{- $own := dict "checksum/settings" (toJson $read | sha256sum) "kubectl.kubernetes.io/default-container" "strew" }}
{{- merge $own (.values.podAnnotations | default dict) | toYaml }}
{{- end }}

{{- /* What the container of every process of strew has. */ -}}
{{- define "strew.confined" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- define "strew.podSecurity" -}}
runAsNonRoot: true
runAsUser: 7300
runAsGroup: 7300
fsGroup: 7300
fsGroupChangePolicy: OnRootMismatch # otherwise each new pod opens all files, also keys, to the group
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- /* The labels of a machine that are the levels of its zone, the widest first, with blanks between them. */ -}}
{{- define "strew.zoneLabels" -}}
{{- with .Values.zones -}}
{{ concat (.labelsAbove | default list) (list .label) (.labelsBelow | default list) | uniq | join " " }}
{{- end }}
{{- end }}

{{- /*
Writes the zone of this machine into a file. The machine's labels are not in the downward API.
The containers of a pod share /dev/shm; with an emptyDir, `kubectl drain` would refuse the pod of serve.
*/ -}}
{{- define "strew.zoneContainer" -}}
- name: zone
  image: {{ include "strew.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command:
    - python3
    - -c
    - |
      import base64, hashlib, json, os, ssl, urllib.request

      ZONE_MAX, HASH_CHARS = 64, 8

      account = "/var/run/secrets/kubernetes.io/serviceaccount/"
      host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
      host = f"[{host}]" if ":" in host else host
      machine = urllib.request.Request(f"https://{host}:{port}/api/v1/nodes/{os.environ['MACHINE']}")
      machine.add_header("Authorization", "Bearer " + open(account + "token").read())
      trusted = ssl.create_default_context(cafile=account + "ca.crt")
      with urllib.request.urlopen(machine, timeout=30, context=trusted) as answer:
          labels = json.load(answer)["metadata"].get("labels", {})

      # A level that is too long ends in a hash. Its room does not depend on the values below it,
      # so that all machines of a region write that region alike.
      names, zone = os.environ["LABELS"].split(), ""
      for number, name in enumerate(names, 1):
          if level := labels.get(name):
              zone += "/" if zone else ""
              room = ZONE_MAX - len(zone) - (len(names) - number) * (1 + HASH_CHARS)
              if len(level) > room:
                  digest = base64.b32encode(hashlib.sha256(level.encode()).digest()).decode().lower()
                  level = level[: room - HASH_CHARS] + f"~{digest}"[:HASH_CHARS]  # no label has a ~
              zone += level
      with open("/dev/shm/zone", "w") as file:
          file.write(zone)
  env:
    - name: MACHINE
      valueFrom:
        fieldRef:
          fieldPath: spec.nodeName
    - name: LABELS
      value: {{ include "strew.zoneLabels" . | quote }}
  securityContext:
    {{- include "strew.confined" . | nindent 4 }}
{{- end }}

{{- /* What the pods of both roles have in common: `root` is the chart's scope, `values` those of the role. */ -}}
{{- define "strew.pod" -}}
serviceAccountName: {{ include "strew.name" .root }}
terminationGracePeriodSeconds: 60
enableServiceLinks: false # a service named strew would set variables such as STREW_PORT
{{- with .values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
securityContext:
  {{- include "strew.podSecurity" . | nindent 2 }}
  {{- with .values.seLinuxOptions }}
  seLinuxOptions:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* The container of `role`. What strew prints has the fleet key in it, and must not get into the logs. */ -}}
{{- define "strew.process" -}}
image: {{ include "strew.image" .root }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
command:
  - /bin/sh
  - -c
  - |
    if test -s /dev/shm/zone; then STREW_ZONE=$(cat /dev/shm/zone); export STREW_ZONE; fi
    case $POD_ADDRESS in *:*) STREW_LISTEN="[::]:{{ .values.port }}" ;; esac
    {{- if .root.Values.caBundle }}
    cat /etc/ssl/certs/ca-certificates.crt /etc/strew/ca.pem > "$SSL_CERT_FILE" || exit
    {{- end }}
    exec strew "$@" > /dev/null
  - strew
args: [{{ .role }}]
env:
  - {name: STREW_CONFIG, value: /etc/strew/config.toml}
  - {name: STREW_FLEET_KEY, value: /etc/strew/fleet.key}
  - {name: STREW_LISTEN, value: "{{ eq (.root.Values.ipFamily | default "") "IPv6" | ternary "[::]" "0.0.0.0" }}:{{ .values.port }}"}
  - {name: POD_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}} # where the kubelet probes it
  - {name: STREW_DATA, value: {{ .data }}}
  {{- if eq .role "node" }}
  - {name: STREW_INTO, value: /machine/files}
  {{- else }}
  # These two are also for commands in this pod. `strew push -` keeps its input in TMPDIR.
  - {name: TMPDIR, value: /data}
  - {name: STREW_AT, value: "127.0.0.1:{{ .values.port }}"}
  {{- end }}
  {{- if .root.Values.caBundle }}
  - {name: SSL_CERT_FILE, value: /dev/shm/ca.pem}
  {{- end }}
  {{- if include "strew.loginSecret" .root }}
  - {name: REGISTRY_AUTH_FILE, value: /etc/strew/registries.json}
  {{- end }}
{{- with (.root.Values.sources).existingSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
ports:
  - {name: strew, containerPort: {{ .values.port }}, protocol: TCP}
  - {name: gossip, containerPort: {{ .values.port }}, protocol: UDP}
{{ include "strew.probes" . }}
securityContext:
  {{- include "strew.confined" . | nindent 2 }}
{{- end }}

{{- define "strew.mounts" -}}
- {name: settings, mountPath: /etc/strew, readOnly: true}
{{- with .extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "strew.volumes" -}}
- name: settings
  projected:
    defaultMode: 0440
    sources:
      - configMap:
          name: {{ include "strew.name" .root }}
      - secret:
          name: {{ include "strew.keySecret" .root }}
          items:
            - {key: fleet.key, path: fleet.key}
      {{- with include "strew.loginSecret" .root }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: .dockerconfigjson, path: registries.json}
      {{- end }}
{{- with .values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "strew.probes" -}}
startupProbe:
  httpGet: {path: /healthz, port: strew}
  periodSeconds: 5
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /healthz, port: strew}
  periodSeconds: 20
  timeoutSeconds: 5
readinessProbe:
  httpGet: {path: /readyz, port: strew}
  timeoutSeconds: 5
{{- end }}

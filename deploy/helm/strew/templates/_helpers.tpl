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

{{- /* Writes the zone of this machine into a file. The machine's labels are not in the downward API. */ -}}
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
      with open("/run/strew/zone", "w") as file:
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
  volumeMounts:
    - name: run
      mountPath: /run/strew
{{- end }}

{{- /* What the pods of both roles have in common: `root` is the chart's scope, `values` those of the role. */ -}}
{{- define "strew.pod" -}}
serviceAccountName: {{ include "strew.name" .root }}
terminationGracePeriodSeconds: 60
enableServiceLinks: false # a service named strew would set variables such as STREW_PORT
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
    if test -s /run/strew/zone; then STREW_ZONE=$(cat /run/strew/zone); export STREW_ZONE; fi
    exec strew "$@" > /dev/null
  - strew
args: [{{ .role }}]
env:
  - {name: STREW_CONFIG, value: /etc/strew/config.toml}
  - {name: STREW_FLEET_KEY, value: /etc/strew/fleet.key}
  - {name: STREW_LISTEN, value: "0.0.0.0:{{ .values.port }}"}
  - {name: STREW_DATA, value: {{ .data }}}
  {{- if eq .role "node" }}
  - {name: STREW_INTO, value: /machine/files}
  {{- else }}
  # `strew push -` in this pod keeps its input there. /tmp is on the machine's own disk.
  - {name: TMPDIR, value: /data}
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
{{- with .values.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "strew.mounts" -}}
- {name: settings, mountPath: /etc/strew, readOnly: true}
- {name: run, mountPath: /run/strew}
- {name: tmp, mountPath: /tmp}
{{- end }}

{{- define "strew.volumes" -}}
- name: settings
  projected:
    defaultMode: 0440
    sources:
      - configMap:
          name: {{ include "strew.name" . }}
      - secret:
          name: {{ include "strew.keySecret" . }}
          items:
            - {key: fleet.key, path: fleet.key}
      {{- with include "strew.loginSecret" . }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: .dockerconfigjson, path: registries.json}
      {{- end }}
- name: run
  emptyDir: {}
- name: tmp
  emptyDir: {}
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

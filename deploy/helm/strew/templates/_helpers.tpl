{{- define "strew.name" -}}
{{- if contains "strew" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-strew{{ end }}
{{- end }}

{{- /* Between releases all builds have one appVersion, so a machine may have another build under that tag. */ -}}
{{- define "strew.hasSharedTag" -}}
{{ if and (not .Values.image.tag) (not .Values.image.digest) (hasSuffix "-dev" .Chart.AppVersion) }}true{{ end }}
{{- end }}

{{- define "strew.imageFields" -}}
{{- with .Values.image -}}
image: {{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ with .digest }}@{{ . }}{{ end }}
imagePullPolicy: {{ and (ne .pullPolicy "Never") (not (empty (include "strew.hasSharedTag" $))) | ternary "Always" .pullPolicy }}
{{- end }}
{{- end }}

{{- define "strew.selector" -}}
app.kubernetes.io/name: strew
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "strew.labels" -}}
{{ include "strew.selector" . }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* The Secret with the operator's fleet key; empty if no key is to count. */ -}}
{{- define "strew.keySecret" -}}
{{- with .Values.fleetKey }}
{{- if and (or .existingSecret .value) (not $.Values.locked) }}{{ .existingSecret | default (include "strew.name" $) }}{{ end }}
{{- end }}
{{- end }}

{{- define "strew.loginSecret" -}}
{{ if (.Values.mirror).enabled }}{{ .Values.mirror.existingSecret | default "" }}{{ end }}
{{- end }}

{{- define "strew.serveHost" -}}
{{ include "strew.name" . }}-serve.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* The name of each tracker, with blanks between them. */ -}}
{{- define "strew.trackerHosts" -}}
{{- $count := .Values.serve.replicas | default 1 | int }}
{{- if eq $count 1 }}{{ include "strew.serveHost" . }}{{ else }}
{{- range until $count }}{{ if . }} {{ end }}{{ include "strew.name" $ }}-serve-{{ . }}.{{ include "strew.serveHost" $ }}{{ end }}
{{- end }}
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

{{- /* The labels and annotations of the pods of `role`. A pod restarts when something changes that it reads only at its start. */ -}}
{{- define "strew.podMetadata" -}}
{{- $labels := include "strew.selector" .root | fromYaml }}
{{- $_ := set $labels "app.kubernetes.io/component" .role }}
{{- $own := dict "kubectl.kubernetes.io/default-container" "strew" }}
{{- $key := eq .role "serve" | ternary ((.root.Values.fleetKey).value | default "") "" }}
{{- $read := list (include (printf "strew.%sSettings" .role) .root) $key (.root.Values.caBundle | default "") }}
{{- $_ := set $own "checksum/settings" (toJson $read | sha256sum) -}}
labels:
  {{- merge $labels (.values.podLabels | default dict) (.root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
annotations:
  {{- merge $own (.values.podAnnotations | default dict) | toYaml | nindent 2 }}
{{- end }}

{{- /* A function in Python that calls the API of Kubernetes with the pod's service account. */ -}}
{{- define "strew.kubernetesClient" -}}
import json, os, ssl, urllib.error, urllib.request

def kubernetes(method, path, body=None):
    account = "/var/run/secrets/kubernetes.io/serviceaccount/"
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    host = f"[{host}]" if ":" in host else host
    headers = {
        "Authorization": "Bearer " + open(account + "token").read(),
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(f"https://{host}:{port}/api/v1/{path}", data, headers, method=method)
    trusted = ssl.create_default_context(cafile=account + "ca.crt")
    with urllib.request.urlopen(request, timeout=30, context=trusted) as answer:
        return json.load(answer)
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
  {{- include "strew.imageFields" . | nindent 2 }}
  command:
    - python3
    - -c
    - |
      {{- include "strew.kubernetesClient" . | nindent 6 }}
      import base64, hashlib

      ZONE_MAX, HASH_CHARS = 64, 8

      labels = kubernetes("GET", f"nodes/{os.environ['MACHINE']}")["metadata"].get("labels", {})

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

{{- /*
The given affinity, and in each of its terms no virtual node: those of Fargate and of Virtual Kubelet
have neither a disk nor a network of their own for strew.
*/ -}}
{{- define "strew.affinity" -}}
{{- $real := list
  (dict "key" "eks.amazonaws.com/compute-type" "operator" "NotIn" "values" (list "fargate"))
  (dict "key" "type" "operator" "NotIn" "values" (list "virtual-kubelet")) }}
{{- $affinity := deepCopy (. | default dict) }}
{{- $terms := list }}
{{- range (($affinity.nodeAffinity).requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms | default (list dict) }}
{{- $terms = append $terms (set . "matchExpressions" (concat (.matchExpressions | default list) $real)) }}
{{- end }}
{{- $ofNodes := set ($affinity.nodeAffinity | default dict) "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) }}
{{- set $affinity "nodeAffinity" $ofNodes | toYaml }}
{{- end }}

{{- /* What the pods of all roles have in common: `root` is the chart's scope, `values` those of the role. */ -}}
{{- define "strew.pod" -}}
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
nodeSelector:
  {{- merge (dict "kubernetes.io/os" "linux") (.values.nodeSelector | default dict) | toYaml | nindent 2 }}
affinity:
  {{- include "strew.affinity" .values.affinity | nindent 2 }}
{{- with .values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* The container of `role`. What strew prints has an address that signs a browser in, and must not get into the logs. */ -}}
{{- define "strew.process" -}}
{{ include "strew.imageFields" .root }}
command:
  - /bin/sh
  - -c
  - |
    if test -s /dev/shm/zone; then STREW_ZONE=$(cat /dev/shm/zone); export STREW_ZONE; fi
    case $POD_ADDRESS in *:*) STREW_LISTEN="[::]:{{ .values.port }}" ;; esac
    {{- if .root.Values.caBundle }}
    cat /etc/ssl/certs/ca-certificates.crt /etc/strew/ca.pem > "$SSL_CERT_FILE" || exit
    {{- end }}
    {{- if (.values.database).existingSecret }}
    if test -e "$STREW_DATA/tracker.sqlite" && ! test -e /data/state-copied; then
      # 2: the database has versions already. serve refuses those of another fleet.
      strew state copy "$STREW_DATA" "$STREW_STATE" || test $? = 2 || exit
      touch /data/state-copied
    fi
    {{- end }}
    exec strew "$@" > /dev/null
  - strew
args:
  - {{ .role }}
  {{- if and (eq .role "serve") (include "strew.keySecret" .root) }}
  - --fleet-key=/etc/strew/fleet.key
  {{- end }}
env:
  - {name: STREW_CONFIG, value: /etc/strew/config.toml}
  - {name: STREW_LISTEN, value: "{{ eq (.root.Values.ipFamily | default "") "IPv6" | ternary "[::]" "0.0.0.0" }}:{{ .values.port }}"}
  - {name: POD_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}} # where the kubelet probes it
  - {name: STREW_DATA, value: {{ .data }}}
  {{- if eq .role "node" }}
  - {name: STREW_INTO, value: /machine/files}
  - {name: STREW_JOIN_TOKEN, value: /etc/strew/join.token}
  {{- else }}
  # These two are also for commands in this pod. `strew push -` keeps its input in TMPDIR.
  - {name: TMPDIR, value: /data}
  - {name: STREW_AT, value: "127.0.0.1:{{ .values.port }}"}
  {{- end }}
  {{- with (.values.database).existingSecret }}
  - {name: STREW_STATE, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: url}}}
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
      {{- if eq .role "node" }}
      - secret:
          name: {{ include "strew.joinSecret" .root }}
          items:
            - {key: token, path: join.token}
      {{- else if include "strew.keySecret" .root }}
      - secret:
          name: {{ include "strew.keySecret" .root }}
          items:
            - {key: fleet.key, path: fleet.key}
      {{- end }}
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

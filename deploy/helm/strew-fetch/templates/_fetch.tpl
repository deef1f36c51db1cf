{{- /*
An init container that waits until an artifact is published, and copies it from the node of its machine.
It appears in `volume` under its published name, all users can read it, and it stays as it is for the life of the pod.
Pod Security `restricted` admits the container. Example: deploy/helm/example.

  image            the image of strew
  reference        what to fetch: NAME:TAG, or blake3:...
  volume           a volume of the pod
  tokenSecret      a Secret in the pod's namespace, with the key `token`: a token of
                   `strew token new --role read --scope PATTERN`
  name             that of the container, if not strew-fetch: a pod has one for each artifact
  folder           a folder in the volume to put it in, for artifacts with the same published name
  serve            the address of serve, if it is not strew-serve.strew.svc:7300
  port             the node's port, if it is not 7301
  keepFree         what must stay free on the volume's disk, if not 20%
  resources        those of the container
  securityContext  fields that replace those of the container
  keySecret        instead of tokenSecret: a Secret with the key of the chart's value fleetKey, with
                   which the pod could also replace and remove all names
*/ -}}
{{- define "strew.fetch" -}}
{{- if eq (empty .tokenSecret) (empty .keySecret) }}
{{- fail "strew.fetch needs either tokenSecret or keySecret" }}
{{- end -}}
- name: {{ .name | default "strew-fetch" }}
  image: {{ .image }}
  command:
    - /bin/sh
    - -c
    - |
      # The kubelet runs init containers again after a reboot, when the name may mean another version.
      done=$STREW_DATA/fetched-$(echo "$FOLDER $REFERENCE" | sha256sum | cut -c-16)
      test "$(cat "$done" 2> /dev/null)" = "$POD" && exit
      trap 'exit 143' TERM
      into=$TMPDIR/$FOLDER
      mkdir -p "$STREW_DATA" && (umask 22 && mkdir -p "$into") || exit
      test -e "$done.begun" || touch "$done.begun"
      finish() {
        for other in $(grep -lsx "$POD" "$STREW_DATA"/fetched-*); do
          if test "$(cat "$other.path")" -ef "$(cat "$done.path")"; then
            echo "$REFERENCE has replaced another artifact of this pod: give each a folder of its own"
            exit 2
          fi
        done
        # Files have their published modes, and the pod's programs are other users.
        find "$into" -mindepth 1 -name '.*strew*' -prune -o \
          -cnewer "$done.begun" ! -type l -exec chmod a+rX {} + && echo "$POD" > "$done"
      }
      case $MACHINE in *:*) MACHINE="[$MACHINE]" ;; esac
      own="{{ empty .tokenSecret | ternary "--at" "--from" }}=$MACHINE:{{ .port | default 7301 }}"
      source=$own
      while :; do
        strew get "$REFERENCE" -o "$into/" ${source:+"$source"} > "$done.path" &
        wait $!
        code=$?
        case $code in
          0) finish; exit ;;
          3) source=$own ;; # not published yet
          # Nobody sends it. With a token, this machine's node and all others are asked in turn.
          5) if test "$source" && test "$STREW_TOKEN"; then source=; else source=$own; fi ;;
          *) exit $code ;;
        esac
        sleep 5
      done
  env:
    - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
    - {name: FOLDER, value: {{ .folder | default "" | quote }}}
    - {name: REFERENCE, value: {{ .reference | quote }}}
    {{- if .tokenSecret }}
    - {name: STREW_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote .tokenSecret }}, key: token}}}
    - {name: STREW_AT, value: {{ .serve | default "strew-serve.strew.svc:7300" | quote }}}
    {{- else }}
    - {name: STREW_FLEET_KEY, valueFrom: {secretKeyRef: {name: {{ quote .keySecret }}, key: fleet.key}}}
    {{- end }}
    - {name: STREW_KEEP_FREE, value: {{ .keepFree | default "20%" | quote }}}
    - {name: STREW_DATA, value: /fetched/.strew}
    - {name: TMPDIR, value: /fetched}
  terminationMessagePolicy: FallbackToLogsOnError
  securityContext:
    {{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
    {{- range $field, $value := .securityContext }}
    {{- $_ := set $context $field $value }}
    {{- end }}
    {{- toYaml $context | nindent 4 }}
  {{- with .resources }}
  resources:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  volumeMounts:
    - name: {{ .volume }}
      mountPath: /fetched
{{- end }}

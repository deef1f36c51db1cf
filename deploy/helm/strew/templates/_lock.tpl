{{- define "strew.joinSecret" -}}
{{ include "strew.name" . }}-join
{{- end }}

{{- /* The trackers of a locked fleet may write the join token, so they share no account with the nodes. */ -}}
{{- define "strew.serveAccount" -}}
{{ include "strew.name" . }}{{ if .Values.locked }}-serve{{ end }}
{{- end }}

{{- /*
Locks the fleet, and then keeps a valid join token in the Secret without which no node starts.
Only a running tracker can make that token, because it pins the tracker's authority.
*/ -}}
{{- define "strew.lockContainer" -}}
- name: lock
  {{- include "strew.imageFields" . | nindent 2 }}
  command:
    - python3
    - -uc
    - |
      {{- include "strew.kubernetesClient" . | nindent 6 }}
      import base64, signal, subprocess, sys, time

      DAY_S, LIFE_DAYS, USES = 86400, 30, 100000
      SECRET = "namespaces/{{ .Release.Namespace }}/secrets/{{ include "strew.joinSecret" . }}"

      def strew(*words):
          done = subprocess.run(["strew", *words, "--json"], stdout=subprocess.PIPE, text=True)
          *events, last = map(json.loads, done.stdout.splitlines())
          for event in events:
              print(event)
          if done.returncode:
              raise OSError(last["message"])
          return last

      def keep_token():
          token = base64.b64decode(kubernetes("GET", SECRET).get("data", {}).get("token", "")).decode()
          for known in strew("token", "ls")["tokens"]:
              if token.startswith(known["id"]) and known["state"] == "live":
                  if known["expires_s"] - time.time() > LIFE_DAYS / 2 * DAY_S:
                      return
          with urllib.request.urlopen(f"http://{os.environ['STREW_AT']}/api/v1/authority") as answer:
              authority = answer.read().decode()
          made = strew("token", "new", "--role=join", "--name=helm", f"--uses={USES}", f"--for={LIFE_DAYS}d")
          kubernetes("PATCH", SECRET, {"stringData": {"token": made["token"], "ca.pem": authority}})
          print(f"new machines join with the token {made['id']}")

      signal.signal(signal.SIGTERM, lambda *_: sys.exit())
      is_locked = False
      while True:
          try:
              is_locked = is_locked or strew("lock", "--force")["state"] == "locked"
              keep_token()
          except OSError as error:  # the tracker may be starting
              print(f"trying again: {error}")
              time.sleep(5)
          else:
              time.sleep(120)
  env:
    - {name: STREW_DATA, value: /data/strew}
    - {name: STREW_AT, value: "127.0.0.1:{{ .Values.serve.port }}"}
    - {name: STREW_FLEET_KEY, value: /etc/strew/fleet.key}
  securityContext:
    {{- include "strew.confined" . | nindent 4 }}
  {{- include "strew.resources" (list nil "10m" "64Mi") | nindent 2 }}
  volumeMounts:
    - {name: settings, mountPath: /etc/strew, readOnly: true}
    - {name: data, mountPath: /data}
{{- end }}

{{- define "strew.joinSecret" -}}
{{ include "strew.name" . }}-join
{{- end }}

{{- /* The trackers may write the join token, so they share no account with the nodes. */ -}}
{{- define "strew.serveAccount" -}}
{{ include "strew.name" . }}-serve
{{- end }}

{{- /*
Keeps a valid join token in the Secret without which no node starts. Only a running tracker can make the
token, because it pins the tracker's authority. Before that, it ends a fleet key that the values no longer have.
*/ -}}
{{- define "strew.accessContainer" -}}
- name: access
  {{- include "strew.imageFields" . | nindent 2 }}
  command:
    - python3
    - -uc
    - |
      {{- include "strew.kubernetesClient" . | nindent 6 }}
      import base64, pathlib, signal, subprocess, sys, time

      DAY_S, LIFE_DAYS, REVOKE_DAYS, READY_DAYS, USES = 86400, 30, 9, 7, 100000
      SECRET = "namespaces/{{ .Release.Namespace }}/secrets/{{ include "strew.joinSecret" . }}"
      HAS_KEY = {{ empty (include "strew.keySecret" .) | ternary "False" "True" }}
      READY = pathlib.Path("/dev/shm/access")

      def strew(*words):
          done = subprocess.run(["strew", *words, "--json"], stdout=subprocess.PIPE, text=True, timeout=120)
          *events, last = map(json.loads, done.stdout.splitlines())
          for event in events:
              print(event)
          if done.returncode:
              raise OSError(last["message"])
          return last

      def first_certificate(pem):
          return pem.partition("-----END")[0]

      class Access:
          must_lock = not HAS_KEY
          ends_s = 0  # when the token in the Secret ends
          made = "", ""  # the newest token and its authority: a failed write must not cost another token

          def keep(self):
              if self.must_lock:
                  strew("lock", "--force")
                  self.must_lock = False
              with urllib.request.urlopen(f"http://{os.environ['STREW_AT']}/api/v1/authority", timeout=30) as answer:
                  authority = answer.read().decode()
              data = kubernetes("GET", SECRET).get("data") or {}
              stored = [base64.b64decode(data.get(key, "")).decode() for key in ("token", "ca.pem")]
              live = {it["id"]: it for it in strew("token", "ls")["tokens"] if it["state"] == "live"}

              def end_of(token, pinned):
                  known = live.get(token.partition(".")[0])
                  fits = known and first_certificate(pinned) == first_certificate(authority)
                  return known["expires_s"] if fits and known["joined"] < USES / 2 else 0

              token, due_s = stored[0], time.time() + LIFE_DAYS / 2 * DAY_S
              self.ends_s = ends_s = end_of(*stored)
              if ends_s < due_s:
                  token, ends_s = self.made[0], end_of(*self.made)
              if ends_s < due_s:
                  new = strew("token", "new", "--role=join", "--name=helm", f"--uses={USES}", f"--for={LIFE_DAYS}d")
                  token, ends_s, self.made = new["token"], new["expires_s"], (new["token"], authority)
              if [token, authority] != stored:
                  kubernetes("PATCH", SECRET, {"stringData": {"token": token, "ca.pem": authority}})
                  print(f"new machines join with the token {token.partition('.')[0]}")
              self.ends_s = ends_s
              # Until a machine joins with the new token, the end of a replaced one would raise StrewEndsSoon.
              for old in live.values():
                  is_replaced = (old["name"], old["role"]) == ("helm", "join") and not token.startswith(old["id"])
                  if is_replaced and old["expires_s"] < time.time() + REVOKE_DAYS * DAY_S:
                      strew("token", "revoke", old["id"])

          def look(self):
              """Mend what is wrong, and tell the probe. Returns the pause until the next look."""
              pause_s = 120
              try:
                  self.keep()
              except Exception as error:  # the tracker may be starting
                  print(f"trying again: {error!r}")
                  pause_s = 30 if self.ends_s else 3
              if self.ends_s > time.time() + READY_DAYS * DAY_S:
                  READY.touch()
              else:
                  READY.unlink(missing_ok=True)
              return pause_s

      if __name__ == "__main__":
          signal.signal(signal.SIGTERM, lambda *_: sys.exit())
          access = Access()
          while True:
              time.sleep(access.look())
  env:
    - {name: STREW_DATA, value: /data/strew}
    - {name: STREW_AT, value: "127.0.0.1:{{ .Values.serve.port }}"}
  readinessProbe:
    exec:
      command: [test, -e, /dev/shm/access]
    timeoutSeconds: 5
  securityContext:
    {{- include "strew.confined" . | nindent 4 }}
  {{- include "strew.resources" (list nil "10m" "64Mi") | nindent 2 }}
  volumeMounts:
    - {name: data, mountPath: /data}
{{- end }}

# What the role derives from its variables. `strew_process` is serve or node.

strew_serve_host: "{{ groups[strew_serve_group][0] }}"
strew_serve_data: /var/lib/strew-serve/data
strew_tls: /etc/strew/tls
strew_is_strict: "{{ strew_profile == 'strict' }}"
strew_is_ipv6: "{{ ':' in strew_address }}"
strew_is_host_name: "{{ not strew_is_ipv6 and strew_address is not match('[0-9.]+$') }}"

# The role's defaults are not in hostvars.
strew_serve_address: >-
  {{ hostvars[strew_serve_host].strew_address
     | default(hostvars[strew_serve_host].ansible_facts.default_ipv4.address) }}
strew_serve_at: >-
  {{ ('[%s]' if ':' in strew_serve_address else '%s') % strew_serve_address
  }}:{{ hostvars[strew_serve_host].strew_serve_port | default(strew_serve_port) }}

# An empty value leaves a setting out of the file.
strew_derived_for_both:
  listen: "{{ '[::]' if strew_is_ipv6 else '0.0.0.0' }}:{{ strew_ports[strew_process] }}"
  allow-host: "{{ [strew_address] if strew_is_host_name else [] }}"
  zone: "{{ strew_zone }}"
  # Every version of strew knows the profile shared-key as lab.
  profile: "{{ 'strict' if strew_is_strict else 'lab' }}"
  tls-ca: "{{ strew_tls ~ '/ca.pem' if strew_is_strict else '' }}"
  tls-cert: "{{ strew_tls ~ '/' ~ strew_process ~ '.pem' if strew_is_strict else '' }}"
  tls-key: "{{ strew_tls ~ '/' ~ strew_process ~ '.key' if strew_is_strict else '' }}"
strew_ports:
  serve: "{{ strew_serve_port }}"
  node: "{{ strew_node_port }}"
strew_derived_for_serve:
  tls-issuer: "{{ strew_tls ~ '/ca' if strew_is_strict else '' }}"
strew_derived_for_node:
  join: ["{{ strew_serve_at }}"]
  label: "{{ strew_labels.items() | map('join', '=') | list }}"
strew_trusted:
  trust: >-
    {{ [(strew_serve_keys.stdout | from_json).own.key, strew_node_settings.trust | default([])]
       | flatten }}

# A running process applies these when it is reloaded. A change of any other needs a restart.
strew_reloadable:
  - follow
  - keep
  - keep-for
  - label
  - log-format
  - log-level
  - rate
  - rate-down
  - rate-up
  - run
  - run-timeout
  - site-rate
  - trust

# A settings file with one of these is not shown by --diff.
strew_secrets: [fleet-key, join-token, state, token]

# Actions of systemctl, and the verbs under which systemd asks polkit for them.
strew_polkit_verbs:
  start: start
  stop: stop
  reload: reload
  restart: restart
  try-restart: try-restart
  reload-or-restart: reload-or-restart
  try-reload-or-restart: reload-or-try-restart

# What the role derives from its variables. `strew_process` is serve or node.

# The tracker at which tokens are made. A new machine at the head of the group must not found a
# second fleet, so this is the first one that has a fleet already.
strew_serve_host: "{{ (strew_in_fleet + groups[strew_serve_group]) | first }}"
strew_in_fleet: >-
  {{ strew_trackers_have.results | selectattr('stdout', 'search', 'started') | map(attribute='item') | list }}
strew_has_several_trackers: "{{ groups[strew_serve_group] | length > 1 }}"
strew_serve_data: /var/lib/strew-serve/data
strew_node_data: /var/lib/strew-node/data
strew_authority_file: tls/ca.pem
strew_certificate_file: tls/own.pem
strew_token_file: /etc/strew/join.token
strew_tracker_token_file: /var/lib/strew-serve/join.token # where no hook of a node can read it
strew_tls: /etc/strew/tls
strew_version_min: "0.4"
# A fleet that has a CA from an earlier run keeps it.
strew_is_hand_made: >-
  {{ 'tls-cert' in hostvars[strew_serve_host].strew_serve_settings | default(strew_serve_settings)
     or strew_trackers_have.results | selectattr('stdout', 'search', 'hand-made') | list | length > 0 }}
strew_needs_tracker_token: "{{ inventory_hostname not in strew_in_fleet + [strew_serve_host] }}"
strew_is_ipv6: "{{ ':' in strew_address }}"
strew_is_host_name: "{{ not strew_is_ipv6 and strew_address is not match('[0-9.]+$') }}"

# HOST:PORT of each tracker, by its name in the inventory. The role's defaults are not in hostvars.
strew_trackers: >-
  {%- set found = {} -%}
  {%- for name in groups[strew_serve_group] -%}
  {%- set host = hostvars[name].strew_address | default(hostvars[name].ansible_facts.default_ipv4.address) -%}
  {%- set port = hostvars[name].strew_serve_port | default(strew_serve_port) -%}
  {%- set _ = found.update({name: ('[%s]:%s' if ':' in host else '%s:%s') % (host, port)}) -%}
  {%- endfor -%}
  {{ found }}
strew_other_trackers: >-
  {{ groups[strew_serve_group] | reject('eq', inventory_hostname) | map('extract', strew_trackers) | list }}

strew_as_owner: --at {{ strew_trackers[strew_serve_host] }} --data {{ strew_serve_data }}

# Prints a line that tells the fleet of the data folder $1 from others: a digest of the end of its first
# authority's certificate. Once that authority is replaced, it is the last in each machine's chain.
strew_print_fleet: >-
  test ! -s "$1/{{ strew_certificate_file }}" || echo "fleet $(sed '1,/END CERTIFICATE/d' "$1/{{ strew_certificate_file }}"
  | cat "$1/{{ strew_authority_file }}" - | tail -n 3 | sha256sum | cut -c-16)"

# An empty value leaves a setting out of the file.
strew_derived_for_both:
  listen: "{{ '[::]' if strew_is_ipv6 else '0.0.0.0' }}:{{ strew_ports[strew_process] }}"
  allow-host: "{{ [strew_address] if strew_is_host_name else [] }}"
  zone: "{{ strew_zone }}"
  tls-ca: "{{ strew_tls ~ '/ca.pem' if strew_is_hand_made else '' }}"
  tls-cert: "{{ strew_tls ~ '/' ~ strew_process ~ '.pem' if strew_is_hand_made else '' }}"
  tls-key: "{{ strew_tls ~ '/' ~ strew_process ~ '.key' if strew_is_hand_made else '' }}"
strew_ports:
  serve: "{{ strew_serve_port }}"
  node: "{{ strew_node_port }}"
strew_derived_for_serve:
  join: "{{ [] if strew_founds else strew_other_trackers }}"
  join-token: "{{ strew_tracker_token_file if strew_needs_tracker_token or strew_tracker_token.stat.exists else '' }}"
  tls-issuer: "{{ strew_tls ~ '/ca' if strew_is_hand_made else '' }}"
strew_derived_for_node:
  join: "{{ groups[strew_serve_group] | map('extract', strew_trackers) | list }}"
  join-token: >-
    {{ strew_token_file if not strew_is_hand_made and (strew_needs_token or 'token' in strew_node_has.stdout_lines)
       else '' }}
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

# Names that tasks give to their results. They are left from an earlier use of the role in a run.
strew_results:
  - strew_ca
  - strew_file_before
  - strew_fleet
  - strew_installed
  - strew_issued
  - strew_issued_files
  - strew_issuing
  - strew_needs_token
  - strew_node_has
  - strew_serve_keys
  - strew_token
  - strew_tracker_token
  - strew_trackers_have
  - strew_verified

# Variables that are accepted, and have no effect.
strew_ignored: [strew_profile]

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

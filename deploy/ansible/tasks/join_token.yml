# Gives a join token to each node that needs a certificate: a new one, one of another fleet, or one
# whose zone changes. One token serves all these machines, which use it up.

- name: Ask which fleet the tracker has
  ansible.builtin.shell: set -- {{ strew_serve_data }}; {{ strew_print_fleet }}
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_fleet
  changed_when: false
  check_mode: false

- name: Note whether the node needs a join token
  vars:
    has: "{{ strew_node_has.stdout_lines }}"
    zone: "{{ strew_node_settings.zone | default(strew_zone) }}"
    zone_lines: "{{ ['zone = ' ~ zone | to_json(ensure_ascii=False)] if zone else [] }}"
  ansible.builtin.set_fact:
    strew_needs_token: >-
      {{ has | select('match', 'zone') | list != zone_lines
         or has | select('match', strew_fleet.stdout or 'fleet ') | list == [] }}

- name: Make a join token
  vars:
    uses: >-
      {{ ansible_play_batch | map('extract', hostvars) | selectattr('strew_needs_token', 'defined')
         | selectattr('strew_needs_token') | list | length }}
  ansible.builtin.command: >-
    strew token new --role join --name ansible --uses {{ uses }} --json {{ strew_as_owner }}
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_token
  changed_when: false
  no_log: true
  when: uses | int > 0

- name: Hand out the join token
  ansible.builtin.copy:
    content: "{{ 'a new token' if ansible_check_mode else (strew_token.stdout | from_json).token }}"
    dest: "{{ strew_token_file }}"
    owner: strew
    group: strew
    mode: "0600"
  no_log: true
  diff: false
  when: strew_needs_token

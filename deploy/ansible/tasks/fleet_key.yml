- name: Read the fleet key
  ansible.builtin.slurp:
    src: "{{ strew_serve_data }}/fleet.key"
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_fleet_key
  no_log: true

- name: Hand out the fleet key
  ansible.builtin.copy:
    content: "{{ strew_fleet_key.content | b64decode }}"
    dest: /etc/strew/fleet.key
    owner: root
    group: root
    mode: "0600"
  register: strew_secret_file
  no_log: true
  diff: false

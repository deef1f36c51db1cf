- name: Install strew for the node
  ansible.builtin.include_tasks: install.yml
  when: strew_serve_group not in group_names

- name: Give the node a certificate
  ansible.builtin.include_tasks: certificate.yml
  vars:
    strew_certificate:
      file: "{{ strew_tls }}/node"
      owner: strew
      name: "{{ inventory_hostname }}"
      hosts: ["{{ strew_address }}", 127.0.0.1]
  when: strew_is_hand_made

- name: Allow the service actions of hooks
  ansible.builtin.template:
    src: polkit.rules.j2
    dest: /etc/polkit-1/rules.d/50-strew.rules
    mode: "0644"
  when: strew_hook_may | length > 0

- name: Allow hooks no service action
  ansible.builtin.file:
    path: /etc/polkit-1/rules.d/50-strew.rules
    state: absent
  when: strew_hook_may | length == 0

# A folder that exists keeps its owner: it may be /srv, or belong to another service.
- name: Create the folder for releases
  ansible.builtin.command:
    argv: [install, -d, -o, strew, -g, strew, "{{ strew_node_settings.into }}"]
    creates: "{{ strew_node_settings.into }}"
  when: strew_node_settings.into is defined

- name: Check that the user strew may write to the folder for releases
  ansible.builtin.command:
    argv: [runuser, -u, strew, --, test, -w, "{{ strew_node_settings.into }}"]
  changed_when: false
  when: strew_node_settings.into is defined

- name: Look at what the node has
  ansible.builtin.shell: |
    test ! -e {{ strew_token_file }} || echo token
    grep -s '^zone = ' /etc/strew/node.toml || true
    set -- {{ strew_node_data }}; {{ strew_print_fleet }}
  register: strew_node_has
  changed_when: false
  check_mode: false

- name: Let the node in
  ansible.builtin.include_tasks: join_token.yml
  when: not strew_is_hand_made

- name: Run the node
  ansible.builtin.include_tasks: process.yml
  vars:
    strew_process: node
    strew_wanted: >-
      {{ strew_derived_for_both
         | combine(strew_derived_for_node, strew_node_settings, strew_trusted) }}
    # The unit hides the folder of a tracker only if that exists when the node starts.
    strew_must_restart: >-
      {{ strew_needs_token | default(false)
         or (strew_serve_group in group_names and inventory_hostname not in strew_in_fleet) }}

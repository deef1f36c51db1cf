# `serve` comes first: it makes the tokens that the nodes need, and an upgrade begins with it.

- name: Check the variables
  ansible.builtin.import_tasks: check.yml

- name: Leave the nodes alone if serve fails
  any_errors_fatal: true
  block:
    # Also if the run is limited to some nodes.
    - name: Find the addresses of the trackers
      ansible.builtin.setup:
        gather_subset: ["!all", network]
      delegate_to: "{{ item }}"
      delegate_facts: true
      loop: "{{ groups[strew_serve_group] }}"
      run_once: true
      when: hostvars[item].ansible_facts.default_ipv4 is not defined

    - name: Look at what the trackers have
      ansible.builtin.shell: |
        test ! -e {{ strew_serve_data }}/admin.token || echo started
        test ! -e {{ strew_tls }}/ca/ca.pem || echo hand-made
        set -- {{ strew_serve_data }}; {{ strew_print_fleet }}
      delegate_to: "{{ item }}"
      loop: "{{ groups[strew_serve_group] }}"
      run_once: true
      register: strew_trackers_have
      changed_when: false
      check_mode: false

    - name: Check that the trackers have one fleet
      ansible.builtin.assert:
        that: >-
          strew_trackers_have.results | map(attribute='stdout_lines') | flatten | select('match', 'fleet ')
          | unique | list | length < 2
        fail_msg: >-
          The trackers {{ strew_in_fleet | join(', ') }} belong to different fleets. Stop strew-serve
          on the one that is to join the others, and move {{ strew_serve_data }} away.
        quiet: true

    - name: Check that further trackers can join
      ansible.builtin.assert:
        that: not (strew_has_several_trackers and strew_is_hand_made)
        fail_msg: >-
          The group {{ strew_serve_group }} must have exactly one machine while the fleet has hand-made
          certificates.
        quiet: true

    - name: Set up the first tracker
      ansible.builtin.include_tasks: serve.yml
      vars:
        strew_founds: "{{ not strew_in_fleet }}"
      when: inventory_hostname == strew_serve_host

    - name: Set up the further trackers
      ansible.builtin.include_tasks: serve.yml
      vars:
        strew_founds: false
      when: strew_serve_group in group_names and inventory_hostname != strew_serve_host

    - name: Have the founder of a new fleet join the other trackers
      ansible.builtin.include_tasks: serve.yml
      vars:
        strew_founds: false
      when: inventory_hostname == strew_serve_host and strew_has_several_trackers and not strew_in_fleet

- name: Read the public key of serve
  ansible.builtin.command: strew key show --data {{ strew_serve_data }} --json
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_serve_keys
  changed_when: false
  check_mode: false

- name: Set up the nodes
  ansible.builtin.include_tasks: node.yml
  when: strew_node_group in group_names

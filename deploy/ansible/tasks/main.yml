# `serve` comes first: it makes the keys that the nodes need, and an upgrade begins with it.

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

    - name: Find the trackers that have a fleet
      ansible.builtin.stat:
        path: "{{ strew_serve_data }}/fleet.key"
      delegate_to: "{{ item }}"
      loop: "{{ groups[strew_serve_group] }}"
      run_once: true
      register: strew_tracker_keys

    - name: Check that the trackers have one fleet
      ansible.builtin.assert:
        that: >-
          strew_tracker_keys.results | selectattr('stat.exists') | map(attribute='stat.checksum')
          | unique | list | length < 2
        fail_msg: >-
          The trackers {{ strew_in_fleet | join(', ') }} have different fleet keys. Stop strew-serve
          on the one that is to join the others, and move {{ strew_serve_data }} away.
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

- name: Look at the fleet
  ansible.builtin.import_tasks: way.yml

- name: Set up the nodes
  ansible.builtin.include_tasks: node.yml
  when: strew_node_group in group_names

# It refuses while it would shut something out, such as a node that has just started and has no
# certificate yet. With `serial` it waits for the last batch of machines.
- name: Lock the fleet
  ansible.builtin.command: strew lock {{ strew_as_owner }}
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_locking
  until: strew_locking is succeeded
  retries: 5
  delay: 3
  changed_when: true
  when: strew_is_strict and strew_enrols and not strew_is_locked and strew_is_last_batch

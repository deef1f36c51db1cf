# `serve` comes first: it makes the keys that the nodes need, and an upgrade begins with it.

- name: Check the variables
  ansible.builtin.import_tasks: check.yml

- name: Leave the nodes alone if serve fails
  any_errors_fatal: true
  block:
    - name: Set up serve
      ansible.builtin.include_tasks: serve.yml
      when: strew_serve_group in group_names

# Also if the run is limited to some nodes.
- name: Find the address of serve
  ansible.builtin.setup:
    gather_subset: ["!all", network]
  delegate_to: "{{ strew_serve_host }}"
  delegate_facts: true
  run_once: true
  when: hostvars[strew_serve_host].ansible_facts.default_ipv4 is not defined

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
  when: strew_enrols and not strew_is_locked and strew_is_last_batch

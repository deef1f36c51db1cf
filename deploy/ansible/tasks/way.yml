# Finds out where certificates come from, and whether the fleet is locked. A fleet that has a CA from
# an earlier run keeps it.

- name: Ask how the fleet gets its certificates
  ansible.builtin.shell: |
    if test -e {{ strew_tls }}/ca/ca.pem; then echo hand-made; fi
    cat {{ strew_serve_data }}/{{ strew_state_file }} 2>/dev/null || true
    set -- {{ strew_serve_data }}; {{ strew_print_fleet }}
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_way
  changed_when: false
  check_mode: false

- name: Check that a locked fleet keeps its profile
  ansible.builtin.assert:
    that: strew_is_strict or not strew_is_locked
    fail_msg: The fleet is locked, which cannot be undone. Set strew_profile to strict.
    quiet: true

- name: Check that further trackers can join
  ansible.builtin.assert:
    that: not strew_has_several_trackers or strew_enrols
    fail_msg: >-
      The group {{ strew_serve_group }} must have exactly one machine while the fleet has hand-made
      certificates.
    quiet: true

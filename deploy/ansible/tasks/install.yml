- name: Install strew
  ansible.builtin.include_tasks: "{{ strew_installer }}.yml"

- name: Ask for the installed version
  ansible.builtin.command: strew --version
  register: strew_installed
  changed_when: false

- name: Check that the role fits the installed version
  ansible.builtin.assert:
    that: strew_installed.stdout.split()[1] is version(strew_version_min, '>=')
    fail_msg: >-
      This role needs strew {{ strew_version_min }} or newer, but the machine has
      {{ strew_installed.stdout }}. Set strew_version.
    quiet: true
  when: not ansible_check_mode

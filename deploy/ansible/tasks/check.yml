- name: Warn of variables without effect
  ansible.builtin.debug:
    msg: "{{ item }} is ignored: each machine has a certificate of its own, and no node can publish. Remove it."
  loop: "{{ query('ansible.builtin.varnames', '^strew_') | intersect(strew_ignored) }}"
  run_once: true

- name: Check the names and types of the variables
  ansible.builtin.assert:
    that: item.wrong == []
    fail_msg: "{{ item.wrong | join(', ') }}: {{ item.otherwise }}"
    quiet: true
  vars:
    given: "{{ lookup('ansible.builtin.file', role_path ~ '/defaults/main.yml') | from_yaml | list }}"
    derived: "{{ lookup('ansible.builtin.file', role_path ~ '/vars/main.yml') | from_yaml | list }}"
    texts:
      strew_repository: "{{ strew_repository is string }}"
      strew_repository_key: "{{ strew_repository_key is string }}"
      strew_version: "{{ strew_version is string }}"
      strew_zone: "{{ strew_zone is string }}"
    mappings:
      strew_labels: "{{ strew_labels is mapping }}"
      strew_node_settings: "{{ strew_node_settings is mapping }}"
      strew_serve_settings: "{{ strew_serve_settings is mapping }}"
    ports:
      strew_node_port: "{{ strew_node_port | string is match('[0-9]+$') and 0 < strew_node_port | int < 65536 }}"
      strew_serve_port: "{{ strew_serve_port | string is match('[0-9]+$') and 0 < strew_serve_port | int < 65536 }}"
  loop_control:
    label: "{{ item.kind }}"
  loop:
    - kind: names
      wrong: >-
        {{ query('ansible.builtin.varnames', '^strew_')
           | difference(given + derived + strew_results + strew_ignored) }}
      otherwise: The role has no such variable. It has {{ given | join(', ') }}.
    - kind: texts
      wrong: "{{ texts | dict2items | rejectattr('value') | map(attribute='key') | list }}"
      otherwise: This must be a text. Put it in quotes.
    - kind: mappings
      wrong: "{{ mappings | dict2items | rejectattr('value') | map(attribute='key') | list }}"
      otherwise: "This must be a mapping, such as {name: value}."
    - kind: ports
      wrong: "{{ ports | dict2items | rejectattr('value') | map(attribute='key') | list }}"
      otherwise: This must be a number from 1 to 65535.

- name: Check the inventory and the variables
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ item.otherwise }}"
    quiet: true
  vars:
    run: "{{ strew_node_settings.run | default('', true) }}"
    hooks: "{{ (run.values() | list if run is mapping else [run]) | select | list }}"
  loop_control:
    label: "{{ item.variable }}"
  loop:
    - variable: strew_serve_group
      holds: "{{ groups[strew_serve_group] | default([]) | length > 0 }}"
      otherwise: The group {{ strew_serve_group }} must have at least one machine.
    - variable: strew_repository_key
      holds: >-
        {{ strew_repository == '' or strew_repository_key != '' or strew_repository_unsigned | bool }}
      otherwise: >-
        Set strew_repository_key to the file strew.asc that 'make packages' wrote. For a repository
        without a signature, set strew_repository_unsigned to true.
    - variable: strew_repository_unsigned
      holds: "{{ strew_repository_unsigned | string | lower in ['true', 'false', 'yes', 'no', '1', '0'] }}"
      otherwise: strew_repository_unsigned must be true or false.
    - variable: strew_installer
      holds: "{{ strew_installer | default('apt') in ['apt', 'dnf'] }}"
      otherwise: strew_installer must be apt or dnf.
    - variable: strew_labels
      holds: >-
        {{ strew_labels.values() | reject('string') | reject('integer') | list == [] }}
      otherwise: Each value in strew_labels must be a text or a whole number. Put it in quotes.
    - variable: run in strew_node_settings
      holds: >-
        {{ hooks | reject('string') | map('first') | select('match', '[^/]* ') | list == [] }}
      otherwise: >-
        A hook that is a list has one word in each entry, such as [systemctl, reload, app].
    - variable: strew_hook_may
      holds: >-
        {{ strew_hook_may is not string and strew_hook_may
           | reject('match', '(' ~ strew_polkit_verbs | join('|') ~ ') [A-Za-z0-9:_.@-]+$')
           | list == [] }}
      otherwise: >-
        strew_hook_may must be a list of an action and one unit each, such as ['reload app']. The
        actions are {{ strew_polkit_verbs | join(', ') }}.
    - variable: strew_serve_settings and strew_node_settings
      holds: >-
        {{ (strew_serve_settings | list + strew_node_settings | list)
           | intersect(['data', 'fleet-key', 'fleet_key', 'state']) | length == 0 }}
      otherwise: >-
        The role lets machines in with tokens from the data folder of the package, so it cannot be
        used with the settings data, fleet-key and state.

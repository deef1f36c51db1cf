# Defaults and variables of the play are not in hostvars, but facts are.
- name: Note the profile of each machine
  ansible.builtin.set_fact:
    strew_profile_here: "{{ strew_profile }}"

- name: Check the inventory and the variables
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ item.otherwise }}"
    quiet: true
  loop_control:
    label: "{{ item.variable }}"
  loop:
    - variable: strew_serve_group
      holds: "{{ groups[strew_serve_group] | default([]) | length == 1 }}"
      otherwise: The group {{ strew_serve_group }} must have exactly one machine.
    - variable: strew_profile
      holds: >-
        {{ strew_profile in ['shared-key', 'lab', 'strict'] and strew_profile ==
           hostvars[groups[strew_serve_group] | default([]) | first | default(inventory_hostname)]
           .strew_profile_here | default(strew_profile) }}
      otherwise: strew_profile must be shared-key or strict, and the same on all machines.
    - variable: strew_repository_key
      holds: >-
        {{ strew_repository == '' or strew_repository_key != '' or strew_repository_unsigned | bool }}
      otherwise: >-
        Set strew_repository_key to the file strew.asc that 'make packages' wrote. For a repository
        without a signature, set strew_repository_unsigned to true.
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
        The role takes the keys from the data folder of the package, so it cannot be used with the
        settings data, fleet-key and state.

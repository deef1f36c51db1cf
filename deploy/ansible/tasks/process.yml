# Writes the settings `strew_wanted` of `strew_process`, and has its unit run with them. These are
# tasks and not handlers: Ansible drops handlers if a later task fails, and the next run would find
# nothing changed.

- name: Read the present settings of {{ strew_process }}
  ansible.builtin.slurp:
    src: /etc/strew/{{ strew_process }}.toml
  register: strew_file_before
  failed_when: false
  no_log: true

- name: Apply the settings
  vars:
    strew_before: "{{ strew_file_before.content | default('') | b64decode }}"
    strew_after: "{{ lookup('ansible.builtin.template', 'settings.toml.j2') }}"
    # Each setting is one line. Other lines come from edits by hand, and cause a restart.
    strew_changed_keys: >-
      {{ strew_before.splitlines() | symmetric_difference(strew_after.splitlines())
         | select('match', '[^#]') | map('regex_replace', ' *=.*', '') | list }}
    strew_secret_line: "(?i)({{ strew_secrets | join('|') | replace('-', '[-_]') }})['\"]? *="
  block:
    - name: Write the settings of {{ strew_process }}
      ansible.builtin.template:
        src: settings.toml.j2
        dest: /etc/strew/{{ strew_process }}.toml
        owner: strew
        group: strew
        mode: "0600"
        validate: strew config show --quiet --config %s
      diff: >-
        {{ ansible_diff_mode and (strew_before ~ strew_after).splitlines() | reject('match', '#')
           | select('search', strew_secret_line) | list == [] }}

    - name: Start, reload or restart {{ strew_process }}
      ansible.builtin.systemd:
        name: strew-{{ strew_process }}
        enabled: true
        state: >-
          {{ 'restarted' if strew_must_restart or strew_changed_keys | difference(strew_reloadable)
             else 'reloaded' if strew_changed_keys else 'started' }}

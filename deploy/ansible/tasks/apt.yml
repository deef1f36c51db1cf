- name: Trust the key of the apt repository
  ansible.builtin.copy:
    src: "{{ strew_repository_key }}"
    dest: /usr/share/keyrings/strew.asc
    mode: "0644"
  when: strew_repository != '' and strew_repository_key != ''

- name: Add the apt repository
  ansible.builtin.copy:
    dest: /etc/apt/sources.list.d/strew.sources
    mode: "0644"
    content: |
      Types: deb
      URIs: {{ strew_repository }}
      Suites: ./
      {{ 'Signed-By: /usr/share/keyrings/strew.asc' if strew_repository_key else 'Trusted: yes' }}
  when: strew_repository != ''

- name: Install the packages with apt
  ansible.builtin.apt:
    name: >-
      {{ ['strew' if strew_version in ['', 'latest'] else 'strew=' ~ strew_version]
         + (['polkitd'] if strew_hook_may else []) + (['openssl'] if strew_is_hand_made else []) }}
    state: "{{ 'latest' if strew_version == 'latest' else 'present' }}"
    allow_downgrade: true
    update_cache: true

- name: Trust the key of the dnf repository
  ansible.builtin.copy:
    src: "{{ strew_repository_key }}"
    dest: /etc/pki/rpm-gpg/RPM-GPG-KEY-strew
    mode: "0644"
  when: strew_repository != '' and strew_repository_key != ''

- name: Add the dnf repository
  ansible.builtin.yum_repository:
    name: strew
    description: strew
    baseurl: "{{ strew_repository }}"
    gpgkey: "{{ 'file:///etc/pki/rpm-gpg/RPM-GPG-KEY-strew' if strew_repository_key else omit }}"
    gpgcheck: "{{ strew_repository_key != '' }}"
    repo_gpgcheck: "{{ strew_repository_key != '' }}"
    metadata_expire: "0" # the index is small, and a new version is seen at once
  when: strew_repository != ''

- name: Install the packages with dnf
  ansible.builtin.dnf:
    name: >-
      {{ ['strew' if strew_version in ['', 'latest'] else 'strew-' ~ strew_version]
         + (['polkit'] if strew_hook_may else []) + (['openssl'] if strew_is_hand_made else []) }}
    state: "{{ 'latest' if strew_version == 'latest' else 'present' }}"
    allow_downgrade: true
    disable_gpg_check: "{{ strew_repository != '' and strew_repository_key == '' }}"

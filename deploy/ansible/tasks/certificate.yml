# Gives this machine the certificate `strew_certificate`, unless it has a valid one. One without
# hosts is for a user's commands. Processes renew their own certificates, so a run replaces only
# those that expired. Commands cannot renew theirs, so a run does that 90 days ahead.

- name: Read the certificate of the CA
  ansible.builtin.slurp:
    src: "{{ strew_tls }}/ca/ca.pem"
  delegate_to: "{{ strew_serve_host }}"
  run_once: true
  register: strew_ca

- name: Trust the CA
  ansible.builtin.copy:
    content: "{{ strew_ca.content | b64decode }}"
    dest: "{{ strew_tls }}/ca.pem"
    owner: strew
    group: strew
    mode: "0644"

- name: Check the certificate
  ansible.builtin.command:
    argv: >-
      {{ ['openssl', 'verify', '-CAfile', strew_tls ~ '/ca.pem']
         + (['-verify_hostname' if strew_is_host_name else '-verify_ip', strew_address]
            if strew_certificate.hosts
            else ['-attime', (now().timestamp() + 90 * 86400) | int | string])
         + [strew_certificate.file ~ '.pem'] }}
  register: strew_verified
  changed_when: false
  failed_when: false
  check_mode: false

- name: Issue a certificate
  when: strew_verified.rc != 0 and not ansible_check_mode
  block:
    - name: Create a private folder on the machine of the CA
      ansible.builtin.tempfile:
        state: directory
      delegate_to: "{{ strew_serve_host }}"
      register: strew_issuing

    - name: Sign the certificate
      ansible.builtin.command:
        argv: >-
          {{ ['strew', 'key', 'issue', strew_certificate.name, '--json',
              '--ca', strew_tls ~ '/ca', '--into', strew_issuing.path]
             + (['--host', strew_certificate.hosts | join(',')] if strew_certificate.hosts
                else ['--user', '--for', '398d']) }}
      delegate_to: "{{ strew_serve_host }}"
      register: strew_issued
      changed_when: true

    - name: Read the certificate and its key
      ansible.builtin.slurp:
        src: "{{ (strew_issued.stdout | from_json)[item] }}"
      delegate_to: "{{ strew_serve_host }}"
      loop: [key, certificate] # the certificate last, so that an interrupted run is repeated
      register: strew_issued_files
      no_log: true

    - name: Hand out the certificate and its key
      ansible.builtin.copy:
        content: "{{ strew_issued_files.results[item.index].content | b64decode }}"
        dest: "{{ strew_certificate.file }}.{{ item.suffix }}"
        owner: "{{ strew_certificate.owner }}"
        group: "{{ strew_certificate.owner }}"
        mode: "0600"
      loop: [{ index: 0, suffix: key }, { index: 1, suffix: pem }]
      no_log: true
      diff: false
  always:
    - name: Delete the key from the machine of the CA
      ansible.builtin.file:
        path: "{{ strew_issuing.path }}"
        state: absent
      delegate_to: "{{ strew_serve_host }}"
      when: strew_issuing.path is defined

- name: Install strew for serve
  ansible.builtin.include_tasks: "{{ strew_installer }}.yml"

- name: Look at the fleet
  ansible.builtin.import_tasks: way.yml

- name: Make certificates by hand
  when: strew_is_hand_made
  block:
    - name: Create the CA
      ansible.builtin.command:
        cmd: runuser -u strew -- strew key ca {{ strew_tls }}/ca
        chdir: /
        creates: "{{ strew_tls }}/ca/ca.pem"

    - name: Give serve a certificate
      ansible.builtin.include_tasks: certificate.yml
      vars:
        strew_certificate:
          file: "{{ strew_tls }}/serve"
          owner: strew
          name: strew-serve
          hosts: ["{{ strew_address }}", 127.0.0.1]

    # With the certificate of serve, `strew push` would take the place of serve.
    - name: Give root a certificate for transfers
      ansible.builtin.include_tasks: certificate.yml
      vars:
        strew_certificate:
          file: /etc/strew/root
          owner: root
          name: root-at-{{ inventory_hostname }}
          hosts: []

- name: Run serve
  ansible.builtin.include_tasks: process.yml
  vars:
    strew_process: serve
    strew_wanted: >-
      {{ strew_derived_for_both | combine(strew_derived_for_serve, strew_serve_settings) }}
    strew_has_new_key: false

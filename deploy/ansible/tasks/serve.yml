- name: Install strew for serve
  ansible.builtin.include_tasks: "{{ strew_installer }}.yml"

- name: Set up profile strict for serve
  when: strew_is_strict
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

    - name: Create the folder of root's settings
      ansible.builtin.file:
        path: /root/.config/strew
        state: directory
        mode: "0700"

    - name: Give root's commands a certificate
      ansible.builtin.include_tasks: certificate.yml
      vars:
        strew_certificate:
          file: /root/.config/strew/root
          owner: root
          name: root-at-{{ inventory_hostname }}
          hosts: []

    - name: Let root's commands use that certificate, unless root has settings of its own
      ansible.builtin.copy:
        dest: /root/.config/strew/config.toml
        mode: "0600"
        force: false
        content: |
          at = "127.0.0.1:{{ strew_serve_port }}"
          profile = "strict"
          tls-ca = "{{ strew_tls }}/ca.pem"
          tls-cert = "/root/.config/strew/root.pem"
          tls-key = "/root/.config/strew/root.key"

- name: Run serve
  ansible.builtin.include_tasks: process.yml
  vars:
    strew_process: serve
    strew_wanted: >-
      {{ strew_derived_for_both | combine(strew_derived_for_serve, strew_serve_settings) }}
    strew_has_new_key: false

- name: Install strew for serve
  ansible.builtin.import_tasks: install.yml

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

- name: Look for the token with which this tracker has joined
  ansible.builtin.stat:
    path: "{{ strew_tracker_token_file }}"
    get_checksum: false
  register: strew_tracker_token

- name: Let a further tracker in
  when: strew_needs_tracker_token
  block:
    - name: Make a join token for the tracker
      ansible.builtin.command: strew token new --role join --tracker --name ansible --json {{ strew_as_owner }}
      delegate_to: "{{ strew_serve_host }}"
      register: strew_token
      changed_when: false
      no_log: true

    - name: Create the folder of the tracker
      ansible.builtin.file:
        path: "{{ strew_tracker_token_file | dirname }}"
        state: directory
        owner: strew
        mode: "0700"

    - name: Hand out the join token of the tracker
      ansible.builtin.copy:
        content: "{{ 'a new token' if ansible_check_mode else (strew_token.stdout | from_json).token }}"
        dest: "{{ strew_tracker_token_file }}"
        owner: strew
        mode: "0600"
      no_log: true
      diff: false

- name: Run serve
  ansible.builtin.include_tasks: process.yml
  vars:
    strew_process: serve
    strew_wanted: >-
      {{ strew_derived_for_both | combine(strew_derived_for_serve, strew_serve_settings) }}
    strew_must_restart: "{{ strew_needs_tracker_token }}"

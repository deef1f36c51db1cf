# The variables of the role. docs/fleet.md has a whole example. Other names that begin with strew_
# are refused.

# Inventory groups: the machines that run `strew serve`, and those that run a node.
strew_serve_group: strew_serve
strew_node_group: strew_nodes

# URL of the folder that `make packages` wrote. Empty if the machines already know a repository
# that has strew.
strew_repository: ""

# Public key of that repository: the file strew.asc, on the machine that runs Ansible.
strew_repository_key: ""

# True installs from a repository without a signature. Whoever can answer for its URL is then root
# on all machines.
strew_repository_unsigned: false

# apt or dnf.
strew_installer: "{{ 'apt' if ansible_facts.pkg_mgr == 'apt' else 'dnf' }}"

# Empty keeps the installed version. Otherwise `latest`, or a version and its release: 0.4.0-1.
strew_version: ""

# Address or host name at which the other machines reach this one.
strew_address: "{{ ansible_facts.default_ipv4.address }}"
strew_serve_port: 7300
strew_node_port: 7301

# Where this machine is, such as eu/fra.
strew_zone: ""

# Labels of this machine's node, such as {wave: canary}.
strew_labels: {}

# Settings of `strew config explain`, except `data`, `fleet-key` and `state`. They win over those
# that the role derives, but a node's keys in `trust` are added to the key of `serve`.
# The role checks them before it writes them. A mistake that only the process finds, such as a
# missing folder, leaves the process down until you fix it.
strew_serve_settings: {}
strew_node_settings: {}

# What hooks may ask of systemctl, such as ["reload app"]. Everything else stays refused.
strew_hook_may: []

galaxy_info:
  role_name: strew
  author: strew developers
  description: Installs strew, and sets up `strew serve` and the nodes of a fleet.
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []

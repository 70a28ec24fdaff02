---
galaxy_info:
  role_name: relupd
  author: the relupd authors
  description: Installs relupd, joins hosts to a cluster and deploys releases
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm]
dependencies: []

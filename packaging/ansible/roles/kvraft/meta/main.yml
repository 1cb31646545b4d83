---
galaxy_info:
  role_name: kvraft
  namespace: kvraft
  author: The kvraft authors
  description: Installs a kvraft cluster with TLS, and updates it one node at a time
  license: Apache-2.0 OR MIT
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm]
dependencies: []

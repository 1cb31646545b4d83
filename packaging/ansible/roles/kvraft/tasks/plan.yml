---
# Without keepalives, SSH would wait for hours for a host that dies while it is connected.
- name: Let SSH notice a dead host
  vars:
    _kvraft_configured: >-
      {{ lookup('ansible.builtin.config', 'ssh_extra_args', plugin_type='connection', plugin_name='ssh') }}
  ansible.builtin.set_fact:
    ansible_ssh_extra_args: "{{ ansible_ssh_extra_args | default(_kvraft_configured) }} -o ServerAliveInterval=10"

- name: Read the inventory and the package
  ansible.builtin.set_fact:
    _kvraft_wanted:
      name: "{{ kvraft_name }}"
      address: "{{ kvraft_address }}"
      listen: "{{ kvraft_listen }}"
      client_port: "{{ kvraft_client_port }}"
      peer_port: "{{ kvraft_peer_port }}"
      settings: "{{ kvraft_settings }}"
      host_settings: "{{ kvraft_host_settings }}"
      certificate_hosts: "{{ kvraft_certificate_hosts }}"
      package: "{{ kvraft_package | kvraft_read_package(inventory_dir) }}"
      renew_days: "{{ kvraft_renew_days }}"
      timeout_seconds: "{{ kvraft_timeout_seconds }}"
      archive_hosts: "{{ kvraft_archive_hosts }}"
      archive_target: "{{ kvraft_archive_target }}"
      archive_keep: "{{ kvraft_archive_keep }}"
      login:
        connection: "{{ ansible_connection | default('ssh') }}"
        host: "{{ ansible_host | default(inventory_hostname) }}"
        port: "{{ ansible_port | default('', true) }}"
        user: "{{ ansible_user | default('', true) }}"
        key: "{{ ansible_ssh_private_key_file | default(ansible_private_key_file | default(''), true) }}"
        options: "{{ ansible_ssh_common_args | default('', true) }}"
      variables: "{{ query('ansible.builtin.varnames', '^kvraft_') }}"

# The recipient is no secret, unless somebody has given the private key by mistake.
- name: Read the secrets of the archivers
  ansible.builtin.set_fact:
    _kvraft_secrets:
      archive_environment: "{{ kvraft_archive_environment }}"
      archive_recipient: "{{ kvraft_archive_recipient }}"
  no_log: true

- name: Check the inventory
  kvraft_plan:
    stage: inventory
    hosts: "{{ groups[kvraft_group] | default([]) }}"
  run_once: true # noqa: run-once[task]
  register: _kvraft_inventory

- name: Look at each host
  kvraft_node:
    step: inspect
    name: "{{ kvraft_name }}"
    endpoints: "{{ _kvraft_inventory.endpoints }}"
  # The plan stops the run if a host does not answer, and explains what to do.
  any_errors_fatal: false
  ignore_errors: true
  ignore_unreachable: true
  register: _kvraft_inspected

- name: Read the certificate of each host
  ansible.builtin.set_fact:
    _kvraft_found: "{{ _kvraft_inspected | kvraft_parse_certificate }}"

- name: Decide what to change
  kvraft_plan:
    stage: hosts
    hosts: "{{ groups[kvraft_group] }}"
    certs: "{{ kvraft_certs_dir | kvraft_read_certs(inventory_dir) }}"
    may_found: "{{ kvraft_found | bool }}"
  run_once: true # noqa: run-once[task]
  register: _kvraft_plan

# With a new package or certificate, the host can check its settings only in its turn.
- name: Check the new settings on their host
  kvraft_node:
    step: check_settings
    name: "{{ kvraft_name }}"
    endpoints: "{{ _kvraft_inventory.endpoints }}"
    settings: "{{ _kvraft_plan.nodes[inventory_hostname].settings }}"
  when: _kvraft_plan.nodes.get(inventory_hostname, {}).get('changes') == ['settings']

- name: Show the plan
  ansible.builtin.debug:
    msg: "{{ _kvraft_plan.summary }}"
  run_once: true # noqa: run-once[task]
  changed_when: ansible_check_mode and _kvraft_plan.has_changes

---
- name: Change the hosts
  vars:
    _kvraft_node: "{{ _kvraft_plan.nodes[inventory_hostname] }}"
  module_defaults:
    kvraft_node:
      name: "{{ kvraft_name }}"
      endpoints: "{{ _kvraft_inventory.endpoints }}"
      timeout_seconds: "{{ kvraft_timeout_seconds }}"
  block:
    - name: Prepare the certificates
      ansible.builtin.import_tasks: certificates.yml

    - name: Update the nodes
      ansible.builtin.include_tasks: nodes.yml
      when: _kvraft_plan.outage | length == 0

    - name: Update the archivers
      ansible.builtin.include_tasks: archive.yml
      when: _kvraft_plan.archivers | length > 0

    - name: Show how to use the cluster
      ansible.builtin.debug:
        msg: "All nodes are healthy. To use them: export KVCLI_CONFIG={{ _kvraft_plan.certs_dir | quote }}/kvcli.toml"
      run_once: true # noqa: run-once[task]
      when: _kvraft_plan.outage | length == 0

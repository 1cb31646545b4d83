---
- name: Check that the nodes can reach each other
  kvraft_node:
    step: connect
    endpoints: "{{ _kvraft_inventory.endpoints + _kvraft_inventory.peer_addresses }}"

# The first admin turns on roles. That would lock out the clients of a cluster that was set up
# without users, so only a cluster that the playbook has founded gets one.
- name: Record that the cluster will need an admin
  ansible.builtin.copy:
    content: |
      The playbook has not created the user admin yet. Run it again to finish that.
    dest: "{{ _kvraft_plan.certs_dir }}/admin-pending"
    mode: "0644"
  delegate_to: localhost
  run_once: true # noqa: run-once[task]
  become: false
  vars:
    ansible_become: false

- name: Found the cluster on one node
  kvraft_node:
    step: found
  when: inventory_hostname == _kvraft_plan.founder

- name: Record that the cluster exists
  ansible.builtin.import_tasks: record.yml

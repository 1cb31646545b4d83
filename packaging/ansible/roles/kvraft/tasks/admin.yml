---
- name: Create the user admin
  kvraft_node:
    step: create_admin
  run_once: true # noqa: run-once[task]

- name: Record that the admin exists
  ansible.builtin.file:
    path: "{{ _kvraft_plan.certs_dir }}/admin-pending"
    state: absent
  delegate_to: localhost
  run_once: true # noqa: run-once[task]
  become: false
  vars:
    ansible_become: false

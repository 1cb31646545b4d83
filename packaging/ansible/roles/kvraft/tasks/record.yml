# If all hosts lose their disks, only this file still knows that there was a cluster.
---
- name: Record that the cluster exists
  ansible.builtin.copy:
    content: |
      These certificates belong to a cluster that has been founded.
      While this file exists, the playbook founds no other.
    dest: "{{ _kvraft_plan.certs_dir }}/founded"
    mode: "0644"
    force: false
  delegate_to: localhost
  run_once: true # noqa: run-once[task]
  become: false
  vars:
    ansible_become: false

# All hosts include this file once for each turn. Ansible keeps them in step, so the others wait
# while one of them works.
---
- name: Update the node on {{ _kvraft_turn }}
  ansible.builtin.include_tasks: update.yml
  when: inventory_hostname == _kvraft_turn

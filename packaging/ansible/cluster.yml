# Installs a kvraft cluster on the hosts of the group `kvraft`, or brings it up to date:
#   ansible-playbook -i inventory.yml cluster.yml
# The first time only, add -e kvraft_found=true. See docs/operate/ansible.md.
---
# Without this play, Ansible would skip a mistyped group and report success.
- name: Check the inventory
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Look for the group of nodes
      ansible.builtin.assert:
        that: groups.get(kvraft_group | default('kvraft'), []) | length > 0
        fail_msg: >-
          The inventory has no hosts in the group {{ kvraft_group | default('kvraft') }}.
          Check the file after -i, and the name of the group in it.
        quiet: true

- name: Install or update kvraft
  hosts: "{{ kvraft_group | default('kvraft') }}"
  become: true
  gather_facts: false
  strategy: linear
  vars:
    ansible_pipelining: true
  roles:
    - kvraft

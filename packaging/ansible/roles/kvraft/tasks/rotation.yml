---
- name: Rotate the audit log
  when: _kvraft_node.rotation is truthy
  block:
    - name: Make the directory of logrotate
      ansible.builtin.file:
        path: /etc/logrotate.d
        state: directory
        mode: "0755"

    - name: Write the rule for the audit log
      ansible.builtin.copy:
        content: "{{ _kvraft_node.rotation }}"
        dest: /etc/logrotate.d/kvnode
        owner: root
        group: root
        mode: "0644"

- name: Remove the rule for the audit log
  ansible.builtin.file:
    path: /etc/logrotate.d/kvnode
    state: absent
  when: _kvraft_node.rotation is falsy

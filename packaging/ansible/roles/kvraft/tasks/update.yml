# Gives one host its package, settings and certificate, and starts or restarts its node.
---
- name: Install the package
  when: "'package' in _kvraft_node.changes"
  block:
    - name: Make a place for the package
      ansible.builtin.tempfile:
        state: directory
        path: /var/tmp
        prefix: kvraft-
      register: _kvraft_upload

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ _kvraft_wanted.package.path }}"
        dest: "{{ _kvraft_upload.path }}/package.{{ _kvraft_wanted.package.format }}"
        mode: "0644"
      diff: false

    - name: Install the package
      kvraft_node:
        step: install
        package: "{{ _kvraft_upload.path }}/package.{{ _kvraft_wanted.package.format }}"

# The node goes on with its old files until the new ones have passed a check.
- name: Copy the settings
  ansible.builtin.copy:
    content: "{{ _kvraft_node.settings }}"
    dest: /etc/kvnode/{{ kvraft_name }}.toml.new
    owner: root
    group: root
    mode: "0644"

- name: Copy the certificate
  ansible.builtin.copy:
    src: "{{ _kvraft_plan.certs_dir }}/node-{{ kvraft_name }}.pem"
    dest: /etc/kvnode/{{ kvraft_name }}.pem.new
    owner: root
    group: kvnode
    mode: "0640"
  diff: false

- name: Check the new files, and start the node with them
  kvraft_node:
    step: "{{ 'restart' if _kvraft_node.is_serving else 'start' }}"

# Everything here happens on the admin machine, so the key of the CA never leaves it.
---
- name: Work on the admin machine
  delegate_to: localhost
  run_once: true # noqa: run-once[task]
  become: false
  vars:
    ansible_become: false
  block:
    - name: Issue the certificates that are missing or out of date
      ansible.builtin.command:
        argv: "{{ ['kvnode', 'certs'] + item + ['--certs-dir', _kvraft_plan.certs_dir] }}"
      environment:
        KVNODE_CLUSTER: ""
      loop: "{{ _kvraft_plan.certs_commands }}"
      changed_when: true

    - name: Write the admin's settings for kvcli
      ansible.builtin.copy:
        content: "{{ _kvraft_plan.client_settings }}"
        dest: "{{ _kvraft_plan.certs_dir }}/kvcli.toml"
        mode: "0644"

    - name: Describe the cluster for chaos
      ansible.builtin.copy:
        content: "{{ _kvraft_plan.chaos_file }}"
        dest: "{{ _kvraft_plan.certs_dir }}/chaos.toml"
        mode: "0644"

    - name: Record that the cluster exists
      ansible.builtin.import_tasks: record.yml
      when: _kvraft_plan.has_data

---
# Nobody can ask such a node whether it is healthy. It reads the new file without a restart.
- name: Replace a certificate that has expired
  ansible.builtin.copy:
    src: "{{ _kvraft_plan.certs_dir }}/node-{{ kvraft_name }}.pem"
    dest: /etc/kvnode/{{ kvraft_name }}.pem
    owner: root
    group: kvnode
    mode: "0640"
  diff: false
  when: _kvraft_node.is_serving and _kvraft_node.has_expired

# These nodes are no part of a majority now, so they need not take turns.
- name: Update and start the nodes that do not serve
  ansible.builtin.include_tasks: update.yml
  when: _kvraft_node.needs_start and not _kvraft_node.is_serving

- name: Start the node at boot
  ansible.builtin.systemd:
    name: kvnode@{{ kvraft_name }}
    enabled: true
  when: not _kvraft_node.is_enabled

- name: Found the cluster
  ansible.builtin.include_tasks: found.yml
  when: _kvraft_plan.founder is truthy

- name: Wait until the nodes without data have joined
  kvraft_node:
    step: join
    peer_address: "{{ _kvraft_node.peer_address }}"
    has_cluster: "{{ _kvraft_plan.has_data or _kvraft_plan.founder is truthy }}"
  when: not _kvraft_node.has_data

- name: Wait until the started nodes are healthy
  kvraft_node:
    step: wait
  when: not _kvraft_node.is_serving

- name: Create the admin
  ansible.builtin.include_tasks: admin.yml
  when: _kvraft_plan.needs_admin

- name: Update the serving nodes, one at a time
  ansible.builtin.include_tasks: turn.yml
  loop: "{{ _kvraft_plan.turns }}"
  loop_control:
    loop_var: _kvraft_turn

- name: Have logrotate rotate the audit log
  ansible.builtin.include_tasks: rotation.yml
  when: _kvraft_node.changes_rotation

- name: Check that the cluster is healthy, as seen from each host
  kvraft_node:
    step: verify

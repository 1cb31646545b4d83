# This comes last, so that trouble with an archive does not hold up the nodes.
---
- name: Prepare the settings of the archivers
  kvraft_plan:
    stage: archive_settings
    hosts: "{{ groups[kvraft_group] }}"
  run_once: true # noqa: run-once[task]
  register: _kvraft_archive
  no_log: true

- name: Update the archivers, one at a time
  ansible.builtin.include_tasks: archiver.yml
  loop: "{{ _kvraft_plan.archivers | select('in', _kvraft_archive.settings) | list }}"
  loop_control:
    loop_var: _kvraft_turn

- name: Remove an archiver that the inventory no longer has
  kvraft_node:
    step: remove_archiver
  when: _kvraft_plan.archivers.get(inventory_hostname) == 'remove'

# Forgetting is left to the operator: after a mistake in the inventory, it would cause a gap.
- name: Look for archives that are no longer in use
  when: inventory_hostname == _kvraft_plan.archivers | first
  block:
    - name: Ask the cluster for its archives
      kvraft_node:
        step: find_unused_archives
        labels: "{{ _kvraft_plan.archive_labels }}"
      register: _kvraft_unused

    - name: Show the archives that are no longer in use
      ansible.builtin.debug:
        msg: "{{ _kvraft_unused.hints }}"
      when: _kvraft_unused.hints | length > 0

# The role first looks at all hosts and makes a plan, and only then changes anything. It keeps no
# state between runs that a host could not tell it, so an interrupted run can simply be repeated.
---
- name: Bring the cluster up to date, and stop on all hosts at the first trouble
  any_errors_fatal: true
  block:
    - name: Make a plan
      ansible.builtin.import_tasks: plan.yml

    - name: Carry out the plan
      ansible.builtin.include_tasks:
        file: apply.yml
        apply:
          any_errors_fatal: true
      when: not ansible_check_mode

    - name: Fail because a host is down
      ansible.builtin.assert:
        that: _kvraft_plan.outage | length == 0
        fail_msg: "{{ [_kvraft_outcome] + _kvraft_plan.outage }}"
      vars:
        _kvraft_outcome: A host is down, so this run has dealt only with the archivers.
      run_once: true # noqa: run-once[task]
      when: _kvraft_plan.outage | length > 0

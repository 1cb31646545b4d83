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

# Only an admin can change users, and the admin's certificate stays off the hosts.
---
- name: Work on the admin machine
  delegate_to: localhost
  become: false
  vars:
    ansible_become: false
  environment:
    KVCLI_CONFIG: /dev/null
    KVCLI_ENDPOINTS: "{{ _kvraft_inventory.endpoints | join(',') }}"
    KVCLI_TLS: "{{ _kvraft_plan.certs_dir }}/client-admin.pem"
    KVCLI_TIMEOUT: "{{ kvraft_timeout_seconds }}s"
  # In a cluster that was set up by hand, our certificate may not be an admin's. An archiver that is
  # an admin works all the same.
  ignore_errors: "{{ _kvraft_rights.is_admin }}" # noqa: ignore-errors
  block:
    - name: Add the user kvarchive
      ansible.builtin.command: kvcli user add kvarchive
      register: _kvraft_user
      changed_when: _kvraft_user.rc == 0
      failed_when: _kvraft_user.rc != 0 and 'already exists' not in _kvraft_user.stderr
      when: _kvraft_rights.is_unknown

    - name: Let the user kvarchive read the log
      ansible.builtin.command: >-
        kvcli user grant kvarchive {{ 'backup' if _kvraft_rights.can_be_backup else 'admin' }} --all
      register: _kvraft_grant
      changed_when: true
      when: _kvraft_rights.lacks_role

    - name: Take the role admin away from the user kvarchive
      ansible.builtin.command: kvcli user revoke kvarchive admin --all
      changed_when: true
      when: _kvraft_rights.has_needless_admin and _kvraft_grant is not failed

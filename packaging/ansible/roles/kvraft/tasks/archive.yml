# This comes last, so that trouble with an archive does not hold up the nodes.
---
- name: Prepare the settings of the archivers
  kvraft_plan:
    stage: archive_settings
    hosts: "{{ groups[kvraft_group] }}"
  run_once: true # noqa: run-once[task]
  register: _kvraft_archive
  no_log: true

- name: Prepare the hosts that run an archiver
  when: inventory_hostname in _kvraft_archive.settings
  block:
    - name: Copy the settings of the archiver
      ansible.builtin.copy:
        content: "{{ _kvraft_archive.settings[inventory_hostname] }}"
        dest: /etc/kvnode/archive.env
        owner: root
        group: root
        mode: "0600"
      diff: false
      no_log: true

    - name: Copy the certificate of the archiver
      ansible.builtin.copy:
        src: "{{ _kvraft_plan.certs_dir }}/client-kvarchive.pem"
        dest: /etc/kvnode/archive.pem
        owner: root
        group: kvnode
        mode: "0640"
      diff: false

    # A cluster without an admin refuses nobody. It must not get one here, which would turn on roles.
    - name: Ask whether the cluster refuses the archiver
      kvraft_node:
        step: try_archiver
      register: _kvraft_access

# Only an admin can do this, and the admin's certificate stays off the hosts.
- name: Make the user kvarchive an admin
  ansible.builtin.command:
    argv: "{{ ['kvcli', 'user'] + item }}"
  environment:
    KVCLI_CONFIG: /dev/null
    KVCLI_ENDPOINTS: "{{ _kvraft_inventory.endpoints | join(',') }}"
    KVCLI_TLS: "{{ _kvraft_plan.certs_dir }}/client-admin.pem"
    KVCLI_TIMEOUT: "{{ kvraft_timeout_seconds }}s"
  loop:
    - [add, kvarchive]
    - [grant, kvarchive, admin, --all]
  register: _kvraft_user
  changed_when: true
  failed_when: _kvraft_user.rc != 0 and 'already exists' not in _kvraft_user.stderr
  when: ansible_play_batch | map('extract', hostvars, '_kvraft_access') | selectattr('is_refused', 'defined')
    | selectattr('is_refused') | list | length > 0
  delegate_to: localhost
  run_once: true # noqa: run-once[task]
  become: false
  vars:
    ansible_become: false

# One at a time, so that the other one reads the log meanwhile.
- name: Start the archiver, and wait until the archive is up to date
  kvraft_node:
    step: start_archiver
  throttle: 1
  when: inventory_hostname in _kvraft_archive.settings

- name: Remove an archiver that the inventory no longer has
  kvraft_node:
    step: remove_archiver
  when: _kvraft_plan.archivers.get(inventory_hostname) == 'remove'

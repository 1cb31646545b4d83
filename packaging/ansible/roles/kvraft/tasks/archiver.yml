# The turn of one archiver. All hosts include this file, and the others wait while that one works.
---
- name: Update the archiver on {{ _kvraft_turn }}
  when: inventory_hostname == _kvraft_turn
  vars:
    _kvraft_is_changed: "{{ _kvraft_plan.archivers[_kvraft_turn] != 'keep' }}"
  block:
    # The archiver goes on with its old files until the new ones have passed a trial.
    - name: Copy the settings of the archiver
      ansible.builtin.copy:
        content: "{{ _kvraft_archive.settings[inventory_hostname] }}"
        dest: /etc/kvnode/archive.env.new
        owner: root
        group: root
        mode: "0600"
      diff: false
      no_log: true
      when: _kvraft_is_changed | bool

    - name: Copy the certificate of the archiver
      ansible.builtin.copy:
        src: "{{ _kvraft_plan.certs_dir }}/client-kvarchive.pem"
        dest: /etc/kvnode/archive.pem.new
        owner: root
        group: kvnode
        mode: "0640"
      diff: false
      when: _kvraft_is_changed | bool

    - name: Ask for the roles of the user kvarchive
      kvraft_node:
        step: try_archiver
        is_changed: "{{ _kvraft_is_changed }}"
      register: _kvraft_rights

    - name: Correct the roles of the user kvarchive
      ansible.builtin.include_tasks: archive_user.yml
      when: _kvraft_rights.lacks_role | default(false)
        or _kvraft_rights.has_needless_admin | default(false)

    - name: Prove that the new files work, and start the archiver with them
      kvraft_node:
        step: start_archiver
      when: _kvraft_is_changed | bool

    - name: Check that the archive is up to date
      kvraft_node:
        step: check_archiver

---
# The privileged phase: runs as root over SSH, one host at a time where needed.
- name: Set up relupd
  hosts: relupd
  tasks:
    - name: Set up relupd
      ansible.builtin.import_role:
        name: relupd
        tasks_from: setup

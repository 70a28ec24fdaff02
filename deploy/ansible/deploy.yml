---
# The unprivileged phase: runs locally, as an operator.
- name: Deploy a release
  hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - name: Deploy a release
      ansible.builtin.import_role:
        name: relupd
        tasks_from: deploy

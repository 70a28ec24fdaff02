---
- name: Require a phase
  ansible.builtin.fail:
    msg: "this role has two phases: include it with `tasks_from: setup` or `tasks_from: deploy`"

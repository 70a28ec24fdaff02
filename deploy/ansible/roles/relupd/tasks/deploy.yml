---
# The unprivileged phase: as an operator, over the network, from wherever Ansible runs.
- name: Look at the releases
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['release', 'list'] }}"
  register: relupd_releases
  changed_when: false

# What is there is not sent again; the archive is read all the same, and another content under the same version is refused.
- name: Push the release
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['release', 'push', relupd_archive] }}"
  register: relupd_pushed
  changed_when: (relupd_pushed.stdout | from_json).manifest not in relupd_releases.stdout
  when: relupd_archive | length > 0

- name: Look at the app
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'list'] }}"
  register: relupd_apps
  changed_when: false

- name: Apply its spec
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'apply', relupd_spec] }}"
  register: relupd_applied
  changed_when: >-
    (relupd_apps.stdout | from_json | selectattr('name', 'equalto', relupd_app) | map(attribute='spec') | list)
    != [(relupd_applied.stdout | from_json).spec]
  when: relupd_spec | length > 0

- name: Look where its instances are
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'show', relupd_app] }}"
  register: relupd_shown
  changed_when: false

# Clusters before format 11 refuse to answer: there, no rollout changes settings.
- name: Look whether its settings have changed
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'diff', relupd_app] }}"
  register: relupd_diff
  changed_when: false
  failed_when: false

- name: Roll the version and its settings out
  when: relupd_is_elsewhere | bool or relupd_has_new_settings | bool
  vars:
    relupd_is_elsewhere: >-
      {{ (relupd_shown.stdout | from_json).current != relupd_version
      or (relupd_shown.stdout | from_json).instances | rejectattr('permanent', 'equalto', relupd_version) | list | length > 0 }}
    # New health checks take hold without a rollout, if the app passes them.
    relupd_has_new_settings: >-
      {{ (relupd_diff.stdout | default('{}', true) | from_json).changes | default([])
      | rejectattr('key', 'match', 'health') | list | length > 0 }}
  block:
    # Without a version, a plan is for the settings alone.
    - name: Plan
      ansible.builtin.command:
        argv: "{{ relupd_ctl + ['plan', relupd_app] + ([relupd_version] if relupd_is_elsewhere | bool else []) }}"
      register: relupd_plan
      changed_when: false

    - name: Start
      ansible.builtin.command:
        argv: "{{ relupd_ctl + ['rollout', 'start', (relupd_plan.stdout | from_json).id] }}"
      register: relupd_started
      changed_when: true

    # 0: completed. 1: refused, nothing has changed. 3: halted and taken back. 4: needs an operator. 5: it goes on.
    - name: Wait
      ansible.builtin.command:
        argv:
          "{{ [relupd_relupctl, '--identity', relupd_identity, 'rollout', 'watch',
          (relupd_started.stdout | from_json).summary.id, '--timeout', relupd_wait] }}"
      register: relupd_watched
      changed_when: false
      failed_when: relupd_watched.rc != 0

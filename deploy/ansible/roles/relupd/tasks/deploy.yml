---
# The unprivileged phase: runs on the control machine as an operator, over the network.
- name: List releases
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['release', 'list'] }}"
  register: relupd_releases
  changed_when: false

# Stored files are not sent again. The archive is still read, and different content under the same version is refused.
- name: Push the release
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['release', 'push', relupd_archive] }}"
  register: relupd_pushed
  changed_when: (relupd_pushed.stdout | from_json).manifest not in relupd_releases.stdout
  when: relupd_archive | length > 0

# The spec commits with the rollout. The exit codes are those of the last task below.
- name: Deploy the version with its spec
  ansible.builtin.command:
    argv:
      "{{ relupd_ctl + ['--spec', relupd_spec, 'deploy', relupd_version, '--yes', '--timeout', relupd_wait] + relupd_accept }}"
  register: relupd_deployed
  changed_when: relupd_deployed.stdout_lines | length > 1 or '"changed_keys":[]' not in relupd_deployed.stdout
  when: relupd_spec | length > 0

- name: Get the app's instances
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'show', relupd_app] }}"
  register: relupd_shown
  changed_when: false

- name: Check for changed settings
  ansible.builtin.command:
    argv: "{{ relupd_ctl + ['app', 'diff', relupd_app] }}"
  register: relupd_diff
  changed_when: false
  failed_when: false

- name: Roll out the version with the spec that the cluster has
  when: relupd_spec | length == 0 and (relupd_is_elsewhere | bool or relupd_has_new_settings | bool)
  vars:
    relupd_is_elsewhere: >-
      {{ (relupd_shown.stdout | from_json).current != relupd_version
      or (relupd_shown.stdout | from_json).instances | rejectattr('permanent', 'equalto', relupd_version) | list | length > 0 }}
    # New health checks take effect without a rollout, if the app passes them.
    relupd_has_new_settings: >-
      {{ (relupd_diff.stdout | default('{}', true) | from_json).changes | default([])
      | rejectattr('key', 'match', 'health') | list | length > 0 }}
  block:
    # Without a version, the plan only changes settings.
    - name: Plan the rollout
      ansible.builtin.command:
        argv: "{{ relupd_ctl + ['plan', relupd_app] + ([relupd_version] if relupd_is_elsewhere | bool else []) }}"
      register: relupd_plan
      changed_when: false

    - name: Start the rollout
      ansible.builtin.command:
        argv: "{{ relupd_ctl + ['rollout', 'start', (relupd_plan.stdout | from_json).id] + relupd_accept }}"
      register: relupd_started
      changed_when: true

    # 0: completed. 1: refused, nothing changed. 3: rolled back or held. 4: needs an operator. 5: still running.
    - name: Wait for the rollout
      ansible.builtin.command:
        argv:
          "{{ [relupd_relupctl, '--identity', relupd_identity, 'rollout', 'watch',
          (relupd_started.stdout | from_json).summary.id, '--timeout', relupd_wait] }}"
      register: relupd_watched
      changed_when: false
      failed_when: relupd_watched.rc != 0

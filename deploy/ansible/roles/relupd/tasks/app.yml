---
- name: Create the app's user, release root and unit
  ansible.builtin.command:
    argv: "{{ ['relupctl', 'app', 'setup', relupd_app] + relupd_proxy_flag + relupd_app_setup + ['--output', 'json'] }}"
  vars:
    relupd_proxy_flag: "{{ ['--proxy'] if relupd_proxy | bool else [] }}"
  register: relupd_set_up
  changed_when: (relupd_set_up.stdout | from_json).changed

- name: Write the app's host variables
  ansible.builtin.copy:
    dest: "/etc/relupd/apps/{{ relupd_app }}.env"
    content: |
      {% for name, value in relupd_app_environment | dictsort %}
      {{ name }}="{{ value | string | replace(relupd_escape, relupd_escape * 2) | replace('"', relupd_escape ~ '"') }}"
      {% endfor %}
    owner: root
    group: root
    # It may hold secrets; systemd reads it as root.
    mode: "0600"
  vars:
    # Ansible versions differ in how they parse a backslash in an expression.
    relupd_escape: '\'
  no_log: true
  when: relupd_app_environment | length > 0
  notify: Restart the app

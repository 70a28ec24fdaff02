---
# The privileged phase: package, configuration, firewall, cluster, app.
- name: Install relupd
  ansible.builtin.import_tasks: package.yml
  become: true

- name: Configure relupd
  ansible.builtin.import_tasks: config.yml
  become: true

- name: Set up the firewall
  ansible.builtin.import_tasks: firewall.yml
  become: true
  when: relupd_firewall

- name: Join hosts to the cluster
  ansible.builtin.import_tasks: join.yml
  become: true

- name: Set up the app
  ansible.builtin.import_tasks: app.yml
  become: true
  when: relupd_app | length > 0

- name: Create an operator
  ansible.builtin.import_tasks: operator.yml
  when: relupd_operator | length > 0

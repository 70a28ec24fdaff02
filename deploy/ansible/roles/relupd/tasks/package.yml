---
- name: Create the package directory
  ansible.builtin.file:
    path: /var/cache/relupd
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: relupd_deb | length > 0

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ relupd_deb }}"
    dest: "/var/cache/relupd/{{ relupd_deb | basename }}"
    owner: root
    group: root
    mode: "0644"
  register: relupd_copied
  when: relupd_deb | length > 0

# Without NEEDRESTART_SUSPEND, Ubuntu restarts every service that uses a library that apt replaces.
- name: Install the copied package
  ansible.builtin.apt:
    deb: "/var/cache/relupd/{{ relupd_deb | basename }}"
  environment:
    NEEDRESTART_SUSPEND: "1"
  when: relupd_deb | length > 0

- name: Install the package from a repository
  ansible.builtin.apt:
    name: relupd
  environment:
    NEEDRESTART_SUSPEND: "1"
  when: relupd_deb | length == 0

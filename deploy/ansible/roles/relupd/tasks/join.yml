---
- name: Apply configuration changes
  ansible.builtin.meta: flush_handlers

- name: Check whether the host is in a cluster
  ansible.builtin.command: relupctl cluster status --output json
  register: relupd_status
  changed_when: false
  retries: 20
  delay: 1
  until: relupd_status.rc == 0

- name: Create the cluster
  ansible.builtin.command: relupctl cluster init
  when:
    - inventory_hostname == relupd_first
    - (relupd_status.stdout | from_json).cluster_id | length == 0
  changed_when: true

# The token is secret: pass it on stdin and never log it.
- name: Join the cluster
  when:
    - inventory_hostname != relupd_first
    - (relupd_status.stdout | from_json).cluster_id | length == 0
  block:
    - name: Create a join token
      ansible.builtin.command: relupctl cluster token --ttl 10m --output json
      delegate_to: "{{ relupd_first }}"
      register: relupd_token
      changed_when: true
      no_log: true

    - name: Join with the token
      ansible.builtin.command:
        cmd: relupctl cluster join -
        stdin: "{{ (relupd_token.stdout | from_json).token }}"
      changed_when: true
      no_log: true

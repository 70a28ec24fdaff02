---
- name: Check for the operator's identity
  ansible.builtin.stat:
    path: "{{ relupd_operator_directory }}/key.pem"
  delegate_to: localhost
  run_once: true
  register: relupd_identity_there

- name: Fetch an identity
  when:
    - inventory_hostname == relupd_first
    - not relupd_identity_there.stat.exists
  block:
    - name: Add the operator
      become: true
      ansible.builtin.command:
        cmd: "relupctl operator add {{ relupd_operator }} --role operator --out /root/relupd-{{ relupd_operator }}"
        creates: "/root/relupd-{{ relupd_operator }}"

    - name: List the identity's files
      become: true
      ansible.builtin.find:
        paths: "/root/relupd-{{ relupd_operator }}"
      register: relupd_parts

    - name: Create the local directory
      ansible.builtin.file:
        path: "{{ relupd_operator_directory }}"
        state: directory
        mode: "0700"
      delegate_to: localhost

    - name: Read the identity
      become: true
      ansible.builtin.slurp:
        src: "{{ item.path }}"
      loop: "{{ relupd_parts.files }}"
      loop_control:
        label: "{{ item.path | basename }}"
      register: relupd_read
      no_log: true

    - name: Save the identity
      ansible.builtin.copy:
        dest: "{{ relupd_operator_directory }}/{{ item.item.path | basename }}"
        content: "{{ item.content | b64decode }}"
        mode: "0600"
      loop: "{{ relupd_read.results }}"
      loop_control:
        label: "{{ item.item.path | basename }}"
      delegate_to: localhost
      no_log: true

    - name: Delete the host's copy
      become: true
      ansible.builtin.file:
        path: "/root/relupd-{{ relupd_operator }}"
        state: absent

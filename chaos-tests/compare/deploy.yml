# A rolling upgrade as Ansible's guide has it: one host at a time, a health check, and a way back for the host that fails.
- name: Upgrade the shop
  hosts: all
  serial: 1
  gather_facts: false
  vars:
    release: /opt/shop/releases/{{ version }}
  tasks:
    - name: Make the release's directory
      ansible.builtin.file: { path: "{{ release }}", state: directory, mode: "0755" }
      register: directory

    - name: Unpack the release
      ansible.builtin.unarchive: { src: "{{ archive }}", dest: "{{ release }}" }
      when: directory.changed

    - name: Note what runs
      ansible.builtin.stat: { path: /opt/shop/current, get_checksum: false, get_mime: false, get_attributes: false }
      register: before

    - name: Switch to the release
      block:
        - name: Point to it
          ansible.builtin.file: { src: "{{ release }}", dest: /opt/shop/current, state: link }

        - name: Restart
          ansible.builtin.systemd: { name: shop, state: restarted }

        - name: Wait until it is healthy
          ansible.builtin.uri: { url: "http://127.0.0.1:4000/health", timeout: 2 }
          register: health
          until: health.status == 200
          retries: 25
          delay: 0
      rescue:
        - name: Point to the release before
          ansible.builtin.file: { src: "{{ before.stat.lnk_target }}", dest: /opt/shop/current, state: link }

        - name: Restart that
          ansible.builtin.systemd: { name: shop, state: restarted }

        - name: Stop the upgrade
          ansible.builtin.fail: { msg: "{{ version }} is not healthy" }

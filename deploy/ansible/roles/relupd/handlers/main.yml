---
- name: Load the firewall
  become: true
  ansible.builtin.systemd:
    name: nftables.service
    state: reloaded
    daemon_reload: true

- name: Restart relupd
  become: true
  ansible.builtin.systemd:
    name: relupd.service
    state: restarted
  # One host at a time, to preserve the quorum. Apps keep running.
  throttle: 1

- name: Restart the app
  ansible.builtin.debug:
    msg: "host variables of {{ relupd_app }} changed; to deploy them, start with `relupctl plan {{ relupd_app }}`"

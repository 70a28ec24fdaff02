---
- name: Install nftables
  ansible.builtin.apt:
    name: nftables
  environment:
    NEEDRESTART_SUSPEND: "1"

- name: Write relupd's table
  ansible.builtin.template:
    src: relupd.nft.j2
    dest: /etc/relupd/relupd.nft
    owner: root
    group: root
    mode: "0644"
    validate: /usr/sbin/nft --check --file %s
  notify: Load the firewall

- name: Create the drop-in directory for nftables.service
  ansible.builtin.file:
    path: /etc/systemd/system/nftables.service.d
    state: directory
    owner: root
    group: root
    mode: "0755"

# /etc/nftables.conf usually starts with `flush ruleset`, so always load the table after it.
- name: Load the table with the host's firewall
  ansible.builtin.copy:
    dest: /etc/systemd/system/nftables.service.d/relupd.conf
    content: |
      [Service]
      ExecStartPost=/usr/sbin/nft -f /etc/relupd/relupd.nft
      ExecReload=/usr/sbin/nft -f /etc/relupd/relupd.nft
    owner: root
    group: root
    mode: "0644"
  notify: Load the firewall

- name: Start the firewall
  ansible.builtin.systemd:
    name: nftables.service
    state: started
    enabled: true
    daemon_reload: true

---
all:
  vars:
    relupd_app: shop
    relupd_operator_directory: ~/relupd-deploy
relupd:
  vars:
    ansible_user: root
    relupd_deb: ../../target/deb/relupd_0.7.0-1_amd64.deb
    relupd_interface: eth1
    relupd_cluster_hosts: ["10.0.0.0/24"]
    relupd_labels: { role: web }
    relupd_redirects: [{ from: 80, to: 4000 }]
    relupd_app_environment: { LISTEN_IP: 0.0.0.0, PORT: "4000" }
    relupd_operator: deploy
  hosts:
    web-1: { ansible_host: 203.0.113.11, relupd_address: 10.0.0.11 }
    web-2: { ansible_host: 203.0.113.12, relupd_address: 10.0.0.12 }
    web-3: { ansible_host: 203.0.113.13, relupd_address: 10.0.0.13 }

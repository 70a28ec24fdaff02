---
# Both phases.

# The app that this role sets up and deploys.
relupd_app: ""

# Setup.

# Path of the package from `make deb`, on the control machine. If empty, the hosts install it from their repositories.
relupd_deb: ""

# The dedicated network: this host's address and interface, and the allowed sources.
relupd_address: "{{ ansible_host }}"
relupd_port: 7400
relupd_interface: "eth1"
relupd_cluster_hosts: ["10.0.0.0/24"]

relupd_node_name: "{{ inventory_hostname }}"
relupd_labels: {}

# Text to append to relupd.toml.
relupd_config_extra: ""

# Adds a table alongside the rules in /etc/nftables.conf. Set to `false` if you manage the firewall yourself.
relupd_firewall: true
# Redirects ports below 1024 to an unprivileged app, e.g. { from: 80, to: 4000 }.
relupd_redirects: []

# The host that creates the cluster and the join tokens.
relupd_first: "{{ groups['relupd'] | first }}"

# Extra arguments for `relupctl app setup`, and the app's host variables, which override `[environment]` in its spec.
relupd_app_setup: []
relupd_app_environment: {}
# Set to `true` if the app's spec has `[proxy]`. Installs HAProxy, and starts relupd-proxy.service.
relupd_proxy: false

# The operator for the deploy phase, and where to save its identity on the control machine. The identity includes a
# private key. If the name is empty, no operator is created.
relupd_operator: ""
relupd_operator_directory: ""

# Deploy; needs neither root nor SSH.

relupd_relupctl: relupctl
relupd_identity: "{{ relupd_operator_directory }}"
# The app's spec, the release's archive and its version.
relupd_spec: ""
relupd_archive: ""
relupd_version: ""
# How long to wait for a rollout. It continues after the timeout.
relupd_wait: 1h
# Flags that accept risks, e.g. ["--retry"].
relupd_accept: []

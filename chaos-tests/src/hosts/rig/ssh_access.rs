//! Lets a checkout on this machine log in to the hosts' public addresses.

use super::container_hosts::ContainerHosts;
use crate::checkout::Checkout;

/// ssh ignores `HOME`, so a wrapper points it at the checkout's own files. Prints the public key.
const PREPARE_SSH: &str = r#"mkdir -p ~/bin; ssh-keygen -q -t ed25519 -N '' -f ~/key
printf '%s\n' "IdentityFile $HOME/key" "UserKnownHostsFile $HOME/known" 'StrictHostKeyChecking accept-new' >~/ssh_config
printf '#!/bin/sh\nexec %s -F ~/ssh_config "$@"\n' "$(command -v ssh)" >~/bin/ssh
chmod +x ~/bin/ssh; cat ~/key.pub"#;

const ALLOW_KEY: &str =
    r#"mkdir -p /root/.ssh; echo "$0" >>/root/.ssh/authorized_keys; systemctl enable --quiet --now ssh"#;

/// Returns the arguments of the relupctl command that sets up all hosts.
pub(crate) async fn grant(hosts: &ContainerHosts, checkout: &mut Checkout) -> anyhow::Result<String> {
    checkout.machine = Some(std::process::id());
    let key = checkout.shell(PREPARE_SSH).await?;
    let mut setup =
        format!("setup --yes --no-builder --network 10.77.0.0/24 --package {}", hosts.package().display());
    for host in hosts.all() {
        host.run(&["sh", "-ec", ALLOW_KEY, &key]).await?;
        setup += &format!(" root@{}", host.public_address());
    }
    Ok(setup)
}

//! What the user finds at the start: new servers, a published release of relupd, a registry, DNS and a CA.

use super::user::User;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, network, sandbox};
use crate::hosts::scenes::proxy::https::ca::{self, TestCa};
use crate::hosts::scenes::setup::laptop::{Laptop, open_to_ssh, public};
use crate::hosts::scenes::setup::server::{Downloads, Server};
use crate::report::Show;
use relupd_sys::clock::wall;
use std::fs;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/install");

/// The harness's own package is not compressed.
const PUBLISH: &str = r#"mkdir "$0"; cd "$0"
dpkg-deb --raw-extract "$2" tree
dpkg-deb --root-owner-group --no-uniform-compression -Zxz -z1 --build tree "${2##*/}"
tar -cf - -C tree/usr/bin relupctl | gzip -1 >"relupctl-$("$1/version.sh")-linux-$(dpkg --print-architecture).tar.gz"
sha256sum relup* >SHA256SUMS
"$1/make-installer.sh" . "$3""#;

/// The package ca-certificates will rewrite the bundle.
const KEEP_TRUST: &str =
    "install -D -m 644 /etc/ssl/certs/ca-certificates.crt /usr/local/share/ca-certificates/test.crt";

pub(super) struct World<'h> {
    pub(super) hosts: &'h mut ContainerHosts,
    pub(super) server: Server,
    ca: TestCa,
    show: Show,
}

impl<'h> World<'h> {
    pub(super) async fn create(
        hosts: &'h mut ContainerHosts,
        downloads: &Downloads,
        show: Show,
    ) -> anyhow::Result<Self> {
        let server = Server::start(downloads, hosts.directory().join("served")).await?;
        let ca = TestCa::start(hosts.directory(), wall()).await?;
        let release = server.root.join("release").display().to_string();
        let address = format!("http://{}/release", server.address);
        sandbox::run_tool(
            "sh",
            &["-ec", PUBLISH, &release, SCRIPTS, &hosts.package().to_string_lossy(), &address],
        )?;
        sandbox::run_tool(
            "ip",
            &[
                "route",
                "add",
                &format!("{}/24", public(0)),
                "dev",
                network::client_bridge(hosts.conditions().round_trip),
            ],
        )?;
        for host in hosts.all() {
            // Servers reach the registry and the CA without the laptop's delay.
            sandbox::run_tool(
                "ip",
                &["route", "add", &public(host.number()).to_string(), "dev", network::CLUSTER_BRIDGE],
            )?;
        }
        let world = Self { hosts, server, ca, show };
        for host in world.hosts.all() {
            world.connect(host).await?;
        }
        Ok(world)
    }

    /// Lets a bare host reach the harness's servers.
    pub(super) async fn connect(&self, host: &ContainerHost) -> anyhow::Result<()> {
        set_private_address(host, true).await?;
        self.ca.serve(host).await?;
        host.run(&["sh", "-ec", KEEP_TRUST]).await?;
        self.server.be_registry_of(host).await
    }

    pub(super) fn host(&self, number: u8) -> &ContainerHost {
        &self.hosts.all()[usize::from(number) - 1]
    }

    /// A laptop with an ssh key, on which the installer has run.
    pub(super) async fn user(&self, number: u8) -> anyhow::Result<User> {
        let laptop = Laptop::boot(self.hosts, number).await?;
        let address = self.server.address;
        let home = &laptop.checkout.home;
        // Rust is not on this path.
        let profile = format!(
            "export PATH=~/.local/bin:/usr/sbin:/usr/bin RELUPCTL_IMAGE_INDEX=http://{address}/index\n"
        );
        fs::write(home.join("profile"), profile)?;
        fs::write(home.join("roots.pem"), self.ca.roots()?)?;
        let user = User::new(laptop, self.hosts.conditions().ufw.is_some(), self.show);
        user.shell("mkdir -m 700 ~/.ssh; ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519").await?;
        user.shell(&format!(
            "ip route add {} dev eth0; echo StrictHostKeyChecking accept-new >~/.ssh/config",
            address.ip()
        ))
        .await?;
        user.shell(&format!("curl -fsSL http://{address}/release/install.sh | sh; relupctl --version"))
            .await?;
        Ok(user)
    }

    /// Lets the user log in as root everywhere.
    pub(super) async fn admit(&self, user: &User) -> anyhow::Result<()> {
        let key = user.shell("cat ~/.ssh/id_ed25519.pub").await?;
        for host in self.hosts.all() {
            open_to_ssh(host, &key).await?;
        }
        Ok(())
    }
}

/// The setting survives a reboot. Either way, the host reaches the harness's servers.
pub(super) async fn set_private_address(host: &ContainerHost, has_one: bool) -> anyhow::Result<()> {
    let usual = network::interface_unit("host0", host.cluster_address());
    let mut unit = String::from_iter(
        usual.split_inclusive('\n').filter(|line| has_one || !line.starts_with("Address=")),
    );
    for address in [network::harness_address(), ca::ADDRESS] {
        unit += &format!("[Route]\nDestination={address}/32\nScope=link\n");
    }
    host.write("/etc/systemd/network/10-host0.network", &format!("{unit}[Link]\nRequiredForOnline=no\n"))?;
    host.run(&["sh", "-ec", "networkctl reload; networkctl reconfigure host0"]).await.map(drop)
}

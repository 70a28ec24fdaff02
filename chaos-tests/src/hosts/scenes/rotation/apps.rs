//! The apps whose Erlang clusters must live through the rotations.

use crate::choir::Choir;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, install};
use crate::hosts::scenes::distribution;
use std::path::Path;

/// `choir` runs on the first three hosts, whose VMs are never harmed. `radio` also runs on the fourth.
pub(super) struct Apps {
    pub(super) choir: Choir,
    pub(super) radio: Choir,
}

pub(super) async fn install_apps(hosts: &ContainerHosts, archives: &Path) -> anyhow::Result<Apps> {
    let labelled = |host: &ContainerHost| {
        let labels = format!("choir = \"{}\", radio = \"{}\"", host.number() <= 3, host.number() <= 4);
        install::configuration(host).replace("role = \"web\"", &labels)
    };
    hosts.form_with(&labelled).await?;
    let install = async |name: &'static str, port, size| {
        let mut app = distribution::set_up(hosts, name, port).await?;
        app.nodes.truncate(size);
        app.head = format!("nodes.labels.{name} = \"true\"\n{}", app.head);
        app.prepare(archives, "mode = \"tls\"").await?;
        app.ctl.run_with_input(&["app", "secret", "set", name, "PASSWORD"], "correct horse").await?;
        app.roll(Some("1.0.0")).await.map(|()| app)
    };
    Ok(Apps { choir: install("choir", 4001, 3).await?, radio: install("radio", 4002, 4).await? })
}

//! Deploys a checkout whose spec leaves the root, the user and the unit to `relupctl app setup`.

use crate::checkout::{Checkout, GREETING, SPEC, quick_spec};
use crate::hosts::rig::ContainerHosts;
use crate::report::Show;
use crate::wait;
use anyhow::ensure;
use std::time::Duration;

pub(crate) async fn play(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    let mut checkout = Checkout::of_hello(&hosts.directory().join("developer"), ctl.program()).await?;
    checkout.socket = ctl.socket().to_owned();
    checkout.write(SPEC, &quick_spec("", 7000))?;
    let refused = checkout.expect(1, "deploy --yes").await?;
    ensure!(refused.contains("run `relupctl app setup hello` there"), "{refused}");
    let setups = [&[][..], &["--user", "welcome", "--root", "/opt/welcome"]];
    for (host, options) in hosts.all().iter().zip(setups.iter().cycle()) {
        host.run(&[&["relupctl", "app", "setup", "hello"], *options].concat()).await?;
    }
    checkout.expect(0, "deploy --yes").await?;
    let unit = "relupd-app@hello.service";
    let (host, before) = (&hosts.all()[1], hosts.all()[1].unit(unit, "MainPID").await?);
    checkout.edit(GREETING, "Hello,", "Welcome,")?;
    let commit = checkout.commit("Welcome visitors").await?;
    checkout.expect(0, "deploy --yes --hot").await?;
    let greeting = host.run(&["/opt/welcome/bin/hello", "rpc", "IO.puts(Hello.Greeting.text(0))"]).await?;
    ensure!(greeting.contains("Welcome,") && host.unit(unit, "MainPID").await? == before, "{greeting}");
    checkout.expect(0, "app restart --watch").await?;
    let everywhere = format!("1.0.0+g{commit} on {}", hosts.all().len());
    wait::until("every host reports the new commit", Duration::from_secs(60), async || {
        let running = checkout.expect(0, "app list").await?;
        ensure!(running.contains(&everywhere), "{running}");
        Ok(Some(()))
    })
    .await?;
    checkout.expect(0, "app remove hello --yes --purge").await?;
    show.confirmed("a spec without a root used each host's setup; its second deploy was hot, and boots");
    Ok(())
}

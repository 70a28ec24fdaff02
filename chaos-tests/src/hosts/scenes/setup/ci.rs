//! The forward-only account, and the commands of the CI examples.

use super::laptop::{Laptop, public};
use crate::checkout::{GREETING, SPEC};
use crate::hosts::rig::ContainerHosts;
use crate::report::Show;
use anyhow::ensure;
use std::fs;
use std::path::Path;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples");

/// Replaces the key on three hosts, from a context that knows only the first of them.
pub(super) async fn replace_key(hosts: &ContainerHosts, admin: &Laptop, show: Show) -> anyhow::Result<()> {
    let script =
        "for key in old new; do ssh-keygen -q -t ed25519 -N '' -f ~/$key; done; cut -d' ' -f2 ~/old.pub";
    let old = admin.checkout.shell(script).await?;
    let with_old_key = || {
        let mut names = Vec::new();
        for host in hosts.all() {
            if fs::read_to_string(host.path("/etc/relupd/tunnel-keys")?)?.contains(&old) {
                names.push(host.name());
            }
        }
        anyhow::Ok(names)
    };
    admin.says(0, "setup --yes --ci-key ../old.pub", &[]).await?;
    let forget =
        format!("sed -i 's/^ssh = .*/ssh = [\"root@{}\"]/' ~/.config/relupctl/contexts.toml", public(1));
    admin.checkout.shell(&forget).await?;
    hosts.all()[2].run(&["systemctl", "stop", "ssh"]).await?;
    admin.says(1, "setup --yes --ci-key ../new.pub", &["error: the new CI key does not reach n3,"]).await?;
    ensure!(with_old_key()? == ["n3"], "the old key is on {:?}", with_old_key()?);
    hosts.all()[2].run(&["systemctl", "start", "ssh"]).await?;
    admin.says(0, "setup --yes", &["update ssh access"]).await?;
    ensure!(with_old_key()?.is_empty(), "the old key is on {:?}", with_old_key()?);
    show.confirmed(
        "setup finds the cluster's other hosts, and one that has missed a new CI key gets it later",
    );
    Ok(())
}

pub(super) async fn play(hosts: &ContainerHosts, admin: &Laptop, show: Show) -> anyhow::Result<()> {
    let shell = async |script: &str| admin.checkout.shell(script).await;
    shell("ssh-keygen -q -t ed25519 -N '' -f ~/ci").await?;
    admin.says(1, "setup --yes --ci-key ../ci", &["it is a private key"]).await?;
    admin.says(0, "setup --yes --ci-key ../ci.pub", &["can log in as relupd-tunnel"]).await?;
    only_forwards(hosts, admin).await?;
    show.confirmed("the CI key gets no shell, no files and no other port");

    // The fourth node is a learner, which cannot sign.
    let mut add = admin.checkout.command("operator add ci --role operator --print");
    shell(&format!("cp -r ~/.config ~/learner-first; sed -i 's/^addresses.*/addresses = [\"{}:7400\"]/' ~/learner-first/*/*.toml", hosts.all()[3].cluster_address())).await?;
    let added = add.env("XDG_CONFIG_HOME", admin.checkout.home.join("learner-first")).output().await?;
    ensure!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    let programs = std::path::absolute(hosts.relupctl())?.with_file_name("");
    shell(&format!("tar -cf - -C '{}' relupctl | gzip -1 >~/relupctl.tar.gz", programs.display())).await?;
    let home = admin.checkout.home.display();
    let variables = [
        ("RELUPCTL_IDENTITY_DATA", String::from_utf8(added.stdout)?),
        ("RELUPCTL_SSH", format!("relupd-tunnel@{},relupd-tunnel@{}", public(2), public(1))),
        ("RELUPCTL_URL", format!("file://{home}/relupctl.tar.gz")),
        ("RELUPCTL_SHA256", shell("sha256sum ~/relupctl.tar.gz | cut -c -64").await?),
        ("SSH_KNOWN_HOSTS", shell("cat ~/.ssh/known_hosts").await?),
    ];
    let keys = [("github-actions", shell("cat ~/ci").await?), ("gitlab-ci", format!("{home}/ci"))];
    // Each job continues the history that was deployed last, which `--only-newer` compares it with.
    let mut origin = admin.checkout.directory.clone();
    for (number, (example, key)) in (101..).zip(keys) {
        let runner = Laptop::boot(hosts, number).await?;
        let fetch = format!("git remote add origin '{}'; git fetch -q origin HEAD", origin.display());
        runner.checkout.shell(&format!("{fetch}; git reset -q --hard FETCH_HEAD")).await?;
        origin.clone_from(&runner.checkout.directory);
        fs::copy(admin.checkout.directory.join(SPEC), runner.checkout.directory.join(SPEC))?;
        runner.checkout.edit(GREETING, "Hello,", &format!("Hello, {example}"))?;
        // A build must not see the identity.
        runner.checkout.edit(
            "mix.exs",
            "use Mix.Project",
            "use Mix.Project\nnil = System.get_env(\"RELUPCTL_IDENTITY_DATA\")",
        )?;
        let commit = runner.checkout.commit("Deploy from CI").await?;
        // As one script, the steps for GitHub also leave the build with a strict umask.
        let script = commands(&fs::read_to_string(format!("{EXAMPLES}/{example}.yml"))?);
        let job = async |changed: &[(&str, &str)]| {
            let mut job = runner.checkout.program(Path::new("sh"));
            job.args(["-ec", &script])
                .envs(variables.clone())
                .env("SSH_KEY", &key)
                .envs(changed.iter().copied());
            let output = job.output().await?;
            anyhow::Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
        };
        let other_keys = variables[4].1.replace(".1 ", ".x ").replace(".2 ", ".1 ").replace(".x ", ".2 ");
        let (passed, log) = job(&[("SSH_KNOWN_HOSTS", &other_keys)]).await?;
        ensure!(
            !passed && log.contains("Host key verification failed"),
            "{example} accepts another host key:\n{log}"
        );
        let (passed, log) = job(&[]).await?;
        ensure!(passed && log.contains("Hot upgrade"), "{example}:\n{log}");
        admin.says(0, "status", &[&commit]).await?;
    }
    show.confirmed("the commands of both CI examples deploy hot, and refuse a changed host key");
    Ok(())
}

async fn only_forwards(hosts: &ContainerHosts, admin: &Laptop) -> anyhow::Result<()> {
    let (host, own) = (format!("relupd-tunnel@{}", public(1)), hosts.all()[0].cluster_address());
    let attempt = async |program: &str, arguments: &str| {
        let options = "-i ~/ci -oIdentitiesOnly=yes -oBatchMode=yes -oExitOnForwardFailure=yes";
        admin
            .checkout
            .shell(&format!("timeout 60 {program} {options} {arguments} 2>&1 </dev/null || echo \"exit $?\""))
            .await
    };
    let forwarded = attempt("ssh", &format!("-W {own}:7400 {host}")).await?;
    ensure!(forwarded.is_empty(), "the API is not reachable: {forwarded}");
    for (program, arguments, refusal) in [
        ("ssh", format!("{host} id"), "open failed"),
        ("ssh", format!("-tt {host}"), "open failed"),
        ("sftp", host.clone(), "open failed"),
        ("ssh", format!("-W {own}:22 {host}"), "prohibited"),
        ("ssh", format!("-W 127.0.0.1:9464 {host}"), "prohibited"),
        ("ssh", format!("-N -R 9000:127.0.0.1:9000 {host}"), "forwarding failed"),
        ("ssh", format!("-N -R /tmp/listener:127.0.0.1:9000 {host}"), "forwarding failed"),
    ] {
        let output = attempt(program, &arguments).await?;
        ensure!(output.contains(refusal) && output.ends_with("exit 255"), "{program} {arguments}: {output}");
    }
    let rules = hosts.all()[0].run(&["sshd", "-T", "-C", "user=root,host=,addr="]).await?;
    ensure!(rules.contains("maxsessions 10"), "the account's rules apply to root");
    Ok(())
}

/// The literal blocks of a YAML file, which in the examples are all commands.
fn commands(yaml: &str) -> String {
    let (mut script, mut block) = (String::new(), None);
    for line in yaml.lines() {
        let depth = line.len() - line.trim_start().len();
        block = block.filter(|start| depth > *start);
        if block.is_some() {
            script += &format!("{}\n", line.trim_start());
        } else if line.ends_with(" |") {
            block = Some(depth);
        }
    }
    script
}

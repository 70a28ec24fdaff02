//! A machine that reaches only the hosts' public network, and a terminal on it.

use crate::checkout::Checkout;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, network, sandbox};
use crate::wait;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

pub(super) const PATIENCE: Duration = Duration::from_secs(600);

/// Records ssh's arguments. A command that matches `~/hang` gets the first bytes of its input, and never returns.
const SSH: &str = r#"#!/bin/sh
PATH=${PATH#*:}
echo "$*" >>~/ssh.log
if [ -f ~/hang ] && read -r bytes pattern <~/hang && echo "$*" | grep -qF "$pattern"; then
    rm ~/hang; head -c "$bytes" | ssh "$@"; echo hanging >/dev/tty; exec sleep infinity
fi
exec ssh "$@"
"#;

/// Reserved for documentation, so relupctl takes it for public.
pub(super) const fn public(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, number)
}

pub(crate) struct Laptop {
    pub(crate) checkout: Checkout,
    /// Holds the namespaces.
    _machine: Child,
}

impl Laptop {
    /// `number` is the last part of its address.
    pub(crate) async fn boot(hosts: &ContainerHosts, number: u8) -> anyhow::Result<Self> {
        let home = hosts.directory().join(format!("laptop-{number}"));
        let mut checkout = Checkout::of_hello(&home, &std::path::absolute(hosts.relupctl())?).await?;
        // ssh finds the home directory in the password file.
        fs::write(home.join("passwd"), format!("root:x:0:0::{}:/bin/sh\n", home.display()))?;
        let start = "mount --bind \"$0/passwd\" /etc/passwd && touch \"$0/booted\" && exec sleep infinity";
        let machine = Command::new("unshare")
            .args(["--net", "--mount", "sh", "-c", start])
            .arg(&home)
            .kill_on_drop(true)
            .spawn()?;
        wait::until("the laptop is up", PATIENCE, async || Ok(home.join("booted").exists().then_some(())))
            .await?;
        let pid = machine.id().context("the laptop has exited")?;
        let bridge = network::client_bridge(hosts.conditions().round_trip);
        let link = format!("laptop{number} master {bridge} up type veth peer eth0 netns {pid}");
        sandbox::run_tool("ip", &["link", "add"].into_iter().chain(link.split(' ')).collect::<Vec<_>>())?;
        checkout.machine = Some(pid);
        let address = public(number);
        fs::create_dir(home.join("bin"))?;
        fs::write(home.join("bin/ssh"), SSH)?;
        checkout
            .shell(&format!("chmod +x ~/bin/ssh; ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up"))
            .await?;
        if let Some(rate) = hosts.conditions().uplink_kbit {
            // Like a home router, the link queues packets for a while before it drops any.
            let limit = format!("tc qdisc add dev eth0 root tbf rate {rate}kbit burst 8kb latency 400ms");
            checkout.shell(&limit).await.context("cannot limit the uplink; the kernel needs sch_tbf")?;
        }
        Ok(Self { checkout, _machine: machine })
    }

    /// Runs relupctl, which must exit with `code` and print each of `expected`.
    pub(super) async fn says(&self, code: i32, arguments: &str, expected: &[&str]) -> anyhow::Result<String> {
        let text = self.checkout.expect(code, arguments).await?;
        let missing = expected.iter().find(|part| !text.contains(**part));
        ensure!(missing.is_none(), "relupctl {arguments} did not print {missing:?}:\n{text}");
        Ok(text)
    }

    /// The next ssh command that contains `pattern` reaches its host with at most this much input, and then hangs.
    pub(super) fn hang_at(&self, pattern: &str, input: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.checkout.home.join("hang"), format!("{input} {pattern}\n"))?)
    }

    /// Starts relupctl on a pseudo-terminal.
    pub(super) fn terminal(&self, relupctl: &Path, arguments: &str) -> anyhow::Result<Terminal> {
        let line =
            format!("stty rows 50 cols 200; exec '{}' {arguments}", std::path::absolute(relupctl)?.display());
        let mut script = self.checkout.program(Path::new("script"));
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("TERM", "xterm");
        Ok(Terminal {
            script: script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?,
            shown: Vec::new(),
            seen: 0,
        })
    }
}

pub(super) struct Terminal {
    script: Child,
    shown: Vec<u8>,
    /// The length of the output that earlier prompts have used.
    seen: usize,
}

impl Terminal {
    pub(super) async fn answer(&mut self, prompt: &str, keys: &str) -> anyhow::Result<()> {
        let output = self.script.stdout.as_mut().context("no output")?;
        let found = loop {
            if let Some(at) =
                self.shown[self.seen..].windows(prompt.len()).position(|part| part == prompt.as_bytes())
            {
                break at;
            }
            let read = tokio::time::timeout(PATIENCE, output.read_buf(&mut self.shown)).await;
            ensure!(
                matches!(read, Ok(Ok(1..))),
                "no {prompt:?} in:\n{}",
                String::from_utf8_lossy(&self.shown)
            );
        };
        self.seen += found + prompt.len();
        Ok(self.script.stdin.as_mut().context("no input")?.write_all(keys.as_bytes()).await?)
    }

    /// Returns all that was shown.
    pub(super) async fn end(mut self, code: i32) -> anyhow::Result<String> {
        let output = self.script.stdout.as_mut().context("no output")?;
        let read = tokio::time::timeout(PATIENCE, output.read_to_end(&mut self.shown)).await;
        let shown = String::from_utf8_lossy(&self.shown).into_owned();
        ensure!(
            read.is_ok() && self.script.wait().await?.code() == Some(code),
            "no exit with {code}:\n{shown}"
        );
        Ok(shown)
    }
}

/// Gives a host a public address and an sshd that accepts `key` for root. Returns its line for `known_hosts`.
pub(super) async fn open_to_ssh(host: &ContainerHost, key: &str) -> anyhow::Result<String> {
    let address = public(host.number());
    host.write("/etc/systemd/network/10-pub0.network", &network::interface_unit("pub0", address))?;
    let script = r#"networkctl reload; networkctl reconfigure pub0
        install -d -m 700 /root/.ssh; echo "$0" >/root/.ssh/authorized_keys
        rm /etc/ssh/ssh_host_*; ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
        systemctl enable --quiet --now ssh; cat /etc/ssh/ssh_host_ed25519_key.pub"#;
    let host_key = host.run(&["sh", "-ec", script, key]).await?;
    let has_address =
        async || Ok(host.run(&["ip", "address"]).await?.contains(&format!("{address}/")).then_some(()));
    wait::until("the public address is up", PATIENCE, has_address).await?;
    Ok(format!("{address} {host_key}"))
}

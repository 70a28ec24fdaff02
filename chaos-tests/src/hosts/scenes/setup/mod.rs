//! `relupctl setup` and everything after it, over a real sshd, from a laptop that cannot reach the cluster's network.

pub mod builder;
mod ci;
pub mod first_site;
pub(super) mod laptop;
mod proxy;
pub mod server;

use crate::artifacts::Samples;
use crate::checkout::{SPEC, quick_spec};
use crate::hosts::rig::{ContainerHosts, network_faults};
use crate::manual::check_sample;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use laptop::{Laptop, public};
use relupd_sys::clock::monotonic;

const TARGET_S: f64 = 30.0;

const CTRL_C: &str = "\x03";

fn roots(numbers: &[u8]) -> String {
    numbers.iter().map(|number| format!("root@{}", public(*number))).collect::<Vec<_>>().join(" ")
}

/// On five bare hosts.
pub async fn play(hosts: &mut ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 5, "this scene needs five hosts");
    let laptop = prepare(hosts).await?;
    refusals(hosts, &laptop).await?;
    show.confirmed("a blocked port and a public network are named before anything changes");

    let figure = first_three(&laptop, show).await?;
    add_fourth(hosts, &laptop).await?;
    show.confirmed("a fourth host joined after an interruption at each step, while a fifth was down");
    single_host(hosts, &laptop).await?;
    show.confirmed("a sudo user set up a single host with no private network; it stays in its own cluster");
    through_tunnel(hosts, &laptop).await?;
    show.confirmed("push, logs and the console work through ssh");
    ci::play(hosts, &laptop, show).await?;
    proxy::enroll(&hosts.all()[2], &laptop).await?;
    show.confirmed("a host starts and stops serving every app");
    fail_over(hosts, &laptop).await?;
    show.confirmed("the tunnel fails over, and a revoked certificate is refused until setup replaces it");
    proxy::play(&hosts.all()[4], &laptop).await?;
    show.confirmed(
        "setup names the program that holds port 80; without it, the app responds through the proxy",
    );

    check_ssh_log(hosts, &laptop).await?;
    Ok(vec![figure])
}

/// The short form of [`play`], on three bare hosts: without refusals, interruptions, CI jobs or a proxy.
pub async fn play_quick(hosts: &ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    let laptop = prepare(hosts).await?;
    let figure = first_three(&laptop, show).await?;
    through_tunnel(hosts, &laptop).await?;
    show.confirmed("push, logs and the console work through ssh");
    ci::replace_key(hosts, &laptop, show).await?;
    check_ssh_log(hosts, &laptop).await?;
    Ok(vec![figure])
}

async fn first_three(laptop: &Laptop, show: Show) -> anyhow::Result<Figure> {
    let begun = monotonic();
    let done = laptop
        .says(0, &format!("setup --yes {}", roots(&[1, 2, 3])), &["10.77.0.0/24", "3 hosts ready"])
        .await?;
    let took = monotonic().since(begun).as_secs_f64();
    let figure = Figure::cost("setup_three_hosts_s", took, "s").with_target(TARGET_S);
    show.say(&done);
    check_sample("README.md", "a setup", &done)?;
    laptop.says(0, "deploy --yes", &["completed"]).await?;
    laptop.says(0, &format!("setup --yes {}", roots(&[3, 1, 2])), &["nothing to do"]).await?;
    laptop.checkout.shell("echo \"name = 'worker'\" >../worker.toml").await?;
    laptop.says(0, "setup --dry-run --spec ../worker.toml", &["prepare worker"]).await?;
    show.confirmed(
        "three bare hosts run the app after init, setup and deploy; a second setup has nothing to do",
    );
    Ok(figure)
}

async fn check_ssh_log(hosts: &ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    let arguments = laptop.checkout.shell("cat ~/ssh.log").await?;
    ensure!(arguments.contains("'join' '-'"), "ssh's arguments were not recorded");
    let token = hosts.all()[1].run(&["relupctl", "cluster", "token"]).await?;
    for secret in [&token[..8], "PRIVATE KEY", PASSWORD] {
        ensure!(!arguments.contains(secret), "{secret} was an argument of ssh");
    }
    Ok(())
}

async fn prepare(hosts: &ContainerHosts) -> anyhow::Result<Laptop> {
    let laptop = Laptop::boot(hosts, 100).await?;
    let checkout = &laptop.checkout;
    let key = checkout
        .shell("mkdir -m 700 ~/.ssh; ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/*.pub")
        .await?;
    let mut known = String::new();
    for host in hosts.all() {
        known += &laptop::open_to_ssh(host, &key).await?;
    }
    std::fs::write(checkout.home.join(".ssh/known_hosts"), known)?;
    // Shells that greet their user, and settings for interactive logins, are common.
    hosts.all()[1].write("/root/.bashrc", "echo Welcome\n")?;
    std::fs::write(
        checkout.home.join(".ssh/config"),
        "Match !user relupd-tunnel\nRequestTTY force\nRemoteCommand tmux\n",
    )?;
    let package = hosts.package().display();
    checkout
        .shell(&format!("echo target >>.git/info/exclude; mkdir -p target/deb; ln -s '{package}' target/deb"))
        .await?;
    laptop.says(0, "init", &["relupctl setup"]).await?;
    checkout.write(SPEC, &quick_spec("nodes.labels.role = 'web'", 7000))?;
    checkout.commit("Add the spec").await?;
    let route = checkout.shell(&format!("ip route get {}", hosts.all()[0].cluster_address())).await;
    ensure!(route.is_err(), "the laptop reaches the cluster's network");
    Ok(laptop)
}

async fn refusals(hosts: &ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    laptop.says(2, "setup --yes -- -oProxyCommand=false", &["is not HOST"]).await?;
    let third = &hosts.all()[2];
    network_faults::drop_packets(third, "udp dport 7400 drop", "accept").await?;
    let blocked = format!("error: {}: cannot join", roots(&[3]));
    laptop
        .says(1, &format!("setup --dry-run {}", roots(&[1, 2, 3])), &[&blocked, "over UDP", "create cluster"])
        .await?;
    network_faults::stop_dropping(third).await?;

    hosts.all()[4]
        .run(&[
            "sh",
            "-ec",
            "rm /etc/systemd/network/10-host0.network; networkctl reload; ip link set host0 down",
        ])
        .await?;
    let both = format!("setup --dry-run {}", roots(&[4, 5]));
    laptop.says(1, &both, &["only a public network", "--network 203.0.113.0/24"]).await?;
    laptop.says(0, &format!("{both} --network 203.0.113.0/24"), &["203.0.113.5:7400"]).await?;

    let mut terminal = laptop.terminal(hosts.relupctl(), &format!("setup {}", roots(&[1])))?;
    terminal.answer("Continue? [y/N] ", "n\n").await?;
    terminal.end(1).await?;
    // The jump host has no known key under this name. ssh must ask once, not for both hosts at the same time.
    let jump = format!(
        "Host {} {}\n ProxyJump jump\nHost jump\n HostName {}\n HostKeyAlias jump\n",
        public(1),
        public(2),
        public(3)
    );
    laptop.checkout.shell(&format!("cd ~/.ssh; cp config usual; printf '{jump}' >config")).await?;
    let mut terminal = laptop.terminal(hosts.relupctl(), &format!("setup --dry-run {}", roots(&[1, 2])))?;
    terminal.answer("continue connecting", "yes\n").await?;
    let shown = terminal.end(0).await?;
    ensure!(shown.matches("continue connecting").count() == 1, "{shown}");
    laptop.checkout.shell("mv ~/.ssh/usual ~/.ssh/config").await?;
    for host in hosts.all() {
        ensure!(!host.path("/etc/relupd")?.exists(), "{} was changed", host.name());
    }
    ensure!(!laptop.checkout.home.join(".config/relupctl").exists(), "the laptop was changed");
    Ok(())
}

async fn add_fourth(hosts: &mut ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    // This user needs no password.
    add_sudo_user(hosts, 3, "NOPASSWD:").await?;
    let fourth = format!("setup --yes ada@{}", public(4));
    for (step, input) in [
        ("dpkg-query", "1G"),
        ("apt-get", "1M"),
        ("apt-get", "1G"),
        ("enable --quiet", "1G"),
        ("'token'", "1G"),
        ("'join'", "1G"),
    ] {
        laptop.hang_at(step, input)?;
        let mut terminal = laptop.terminal(hosts.relupctl(), &fourth)?;
        terminal.answer("hanging", CTRL_C).await?;
        let shown = terminal.end(1).await?;
        ensure!(shown.contains("run the same command again"), "{shown}");
    }
    hosts.host_mut(4).cut_power();
    let down = format!("error: {}: cannot log in", roots(&[5]));
    laptop.says(1, &format!("{fourth} {}", roots(&[5])), &[&down, "4 hosts ready"]).await?;
    let fifth = hosts.host_mut(4);
    fifth.power_on()?;
    fifth.wait_until_booted().await?;
    let is_running = async || Ok(laptop.says(0, "app list", &[" on 4"]).await.ok());
    wait::until("the fourth host runs the app", laptop::PATIENCE, is_running).await.map(drop)
}

const PASSWORD: &str = "it's $ecret";

async fn add_sudo_user(hosts: &ContainerHosts, index: usize, tag: &str) -> anyhow::Result<()> {
    let script = r#"useradd --create-home ada; echo "ada:$0" | chpasswd; echo "ada ALL=(ALL) $1 ALL" >/etc/sudoers.d/ada
        cp -r /root/.ssh ~ada; chown -R ada ~ada/.ssh; rm -r /root/.ssh"#;
    hosts.all()[index].run(&["sh", "-ec", script, PASSWORD, tag]).await.map(drop)
}

async fn single_host(hosts: &ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    add_sudo_user(hosts, 4, "").await?;
    laptop.checkout.shell(&format!("ssh-keygen -R {}", public(5))).await?;
    let setup = format!("setup ada@{}", public(5));
    laptop.says(1, &format!("{setup} --context single --yes"), &["Host key verification failed"]).await?;
    // The first run is interrupted when the cluster exists, but the context does not.
    let (single, password) =
        (format!("{setup} --context single --trust-upgrade-key"), format!("{PASSWORD}\n"));
    laptop.hang_at("'init'", "1G")?;
    let mut terminal = laptop.terminal(hosts.relupctl(), &single)?;
    terminal.answer("continue connecting", "yes\n").await?;
    terminal.answer("sudo password for", &password).await?;
    terminal.answer("Continue? [y/N] ", "y\n").await?;
    terminal.answer("hanging", CTRL_C).await?;
    terminal.end(1).await?;
    let mut terminal = laptop.terminal(hosts.relupctl(), &format!("{single} --yes"))?;
    terminal.answer("sudo password for", &password).await?;
    let shown = terminal.end(0).await?;
    ensure!(shown.contains("127.0.0.1:7400") && !shown.contains(PASSWORD), "{shown}");
    laptop.says(0, "deploy --yes --context single", &["completed"]).await?;
    for (index, is_trusted) in [(4, true), (0, false)] {
        ensure!(
            hosts.all()[index].path("/etc/relupd/upgrade-keys/admin.pem")?.exists() == is_trusted,
            "upgrade keys"
        );
    }
    hosts.all()[4].write("/etc/sudoers.d/ada", "ada ALL=(ALL) NOPASSWD: ALL\n")?;
    laptop.says(1, &format!("{setup} --yes"), &["it is in another cluster"]).await?;
    laptop.says(0, "app list --context single", &[" on 1"]).await.map(drop)
}

async fn through_tunnel(hosts: &ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    let archive = Samples::shared().await?.archive("0.1.0");
    laptop.checkout.shell(&format!("cp '{}' ~/shop.tar.gz", archive.display())).await?;
    laptop.says(0, "release push ../shop.tar.gz", &["0.1.0"]).await?;
    let mut console = laptop.terminal(hosts.relupctl(), "app console --node n2")?;
    console
        .answer("> ", "require Logger; Logger.error(\"logged \" <> \"remotely\"); Process.sleep(:infinity)\r")
        .await?;
    let is_logged = async || Ok(laptop.says(0, "app logs", &["logged remotely"]).await.ok());
    wait::until("the log has the line", laptop::PATIENCE, is_logged).await?;
    // Ctrl-C interrupts the expression, and must not end the tunnel.
    console.answer("sleep", CTRL_C).await?;
    console.answer("> ", "Hello.Greeting.text(6 * 7)\r").await?;
    console.answer("visitor 42", "").await?;
    console.answer("> ", "\x04").await?;
    console.end(0).await.map(drop)
}

async fn fail_over(hosts: &mut ContainerHosts, laptop: &Laptop) -> anyhow::Result<()> {
    laptop.says(0, &format!("setup --yes {}", roots(&[1, 2])), &[]).await?;
    hosts.all()[0].run(&["systemctl", "stop", "relupd"]).await?;
    // Tunnels race, so any of the remaining hosts may respond first.
    let status = laptop.says(0, "cluster status", &[]).await?;
    ensure!((2..=4).any(|node| status.contains(&format!("reported by  n{node}"))), "{status}");
    hosts.host_mut(0).cut_power();
    let has_leader = async || Ok(laptop.says(0, "operator list", &["admin"]).await.ok());
    wait::until("the others have a leader", laptop::PATIENCE, has_leader).await?;
    hosts.all()[1].run(&["relupctl", "operator", "revoke", "admin"]).await?;
    laptop.says(1, "status", &["revoked"]).await?;
    laptop
        .says(0, "setup --yes", &[&format!("skipped: {}", roots(&[1])), "You will be the operator"])
        .await?;
    laptop.says(0, "status", &["hello"]).await.map(drop)
}

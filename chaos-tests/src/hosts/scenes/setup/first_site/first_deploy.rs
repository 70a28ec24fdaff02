//! From a new server to HTTPS, and the cost of the next deploy.

use super::user::{DOMAIN, User};
use super::world::World;
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::setup::laptop::public;
use crate::report::Figure;
use anyhow::ensure;

/// What the first change adds to the front page.
pub(super) const CHANGE: &str = "once again";

/// Like cloud-init's `apt-get update`, it holds the lock of the package lists. It lets go once another update has failed.
const HOLD_APT: &str = r#"import fcntl, subprocess, time
lock = open("/var/lib/apt/lists/lock", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
while subprocess.run(["pgrep", "-fx", "sleep 2"]).returncode:
    time.sleep(0.5)"#;

/// Exits with 0 if the kernel has seen the call, which has invalid arguments.
const TRY_OPENAT2: &str = r#"System.cmd("perl", ["-e", "syscall 437, -1, 0, 0, 0; exit !$!{EINVAL}"])"#;

pub(super) async fn reach_https(world: &World<'_>, user: &User, text: &str) -> anyhow::Result<()> {
    let server = world.host(1);
    server.run(&["ufw", "delete", "allow", "80,443/tcp"]).await?;
    server.run(&["systemd-run", "python3", "-c", HOLD_APT]).await?;
    let setup = format!("setup --yes root@{0} --builder root@{0}", public(1));
    let record = format!("{DOMAIN}.  A  {}", public(1));
    let expected = [
        "have the console",
        "waiting for apt, which process",
        "builds with Elixir",
        &record,
        "1 host set up",
    ];
    user.open_ports(&user.run(0, &setup, &expected).await?).await?;
    TestCa::point(DOMAIN, &[public(1)])?;
    let next = user.run(0, &setup, &["nothing to do; 1 host ready"]).await?;
    user.commit("Choose the toolchain").await?;
    if next.contains("secrets import") {
        user.shell("echo SECRET_KEY_BASE=$(head -c 48 /dev/urandom | base64) >~/secrets").await?;
        user.run(0, "app secret import ../secrets", &[]).await?;
    }
    let deployed = user.run(0, "deploy --yes", &[&format!("served at https://{DOMAIN}")]).await?;
    let is_slow = world.hosts.conditions().uplink_kbit.is_some_and(|rate| rate <= 1000);
    ensure!(!is_slow || deployed.contains("\nuploaded "), "a slow upload showed no progress");
    ensure!(user.visit(1).await?.contains(text), "the site does not show {text:?}");
    user.run(0, &format!("app rpc '{TRY_OPENAT2}'"), &[r#"{"", 0}"#]).await.map(drop)
}

/// The bytes are those of the whole deploy on the laptop's link, with all headers.
pub(super) async fn change_one_line(
    world: &World<'_>,
    user: &User,
    text: &str,
) -> anyhow::Result<Vec<Figure>> {
    user.shell(&format!("git grep -lF '{text}' lib | xargs sed -i 's/{text}/& {CHANGE}/'")).await?;
    user.commit("Change one line").await?;
    let count = async || {
        let bytes: u32 = user.shell("awk '/eth0/ { print $2 + $10 }' /proc/net/dev").await?.parse()?;
        let journal =
            world.host(1).run(&["journalctl", "--output=cat", "--grep=^Accepted publickey"]).await?;
        anyhow::Ok((bytes, u32::try_from(journal.lines().count())?))
    };
    let (bytes_before, logins_before) = count().await?;
    user.run(0, "deploy --yes", &["completed"]).await?;
    let (bytes, logins) = count().await?;
    ensure!(user.visit(1).await?.contains(CHANGE), "the site does not show the change");
    Ok(vec![
        Figure::at_most("builder_transfer_kb", f64::from(bytes - bytes_before) / 1000.0, "kB", 300.0),
        Figure::exactly("ssh_logins_per_deploy", (logins - logins_before).into(), 1),
    ])
}

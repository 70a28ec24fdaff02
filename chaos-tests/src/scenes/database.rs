//! An Elixir app with a database. Its schema changes with a version, and the migration of the next one fails.

use super::rollouts::{SceneContext, expect_phase};
use crate::checkout::NO_BUSY_WAIT;
use crate::cluster::free_port;
use crate::ctl::RolloutJson;
use crate::report::Figure;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

const APP: &str = "guestbook";

/// Must not appear in any output.
const PASSWORD: &str = "correct-horse-battery";

const HEALTH_PATIENCE: Duration = Duration::from_secs(60);

fn spec(directory: &Path, port: u16) -> String {
    format!(
        r#"name = "guestbook"
root = "{directory}/{{{{node.name}}}}/opt/guestbook"

[environment]
DATABASE = "{directory}/guestbook.db"
DATABASE_PASSWORD = "{{{{secret.DATABASE_PASSWORD}}}}"
ERL_FLAGS = "{NO_BUSY_WAIT}"
LC_ALL = "C.UTF-8"
LISTEN_IP = "{{{{node.address}}}}"
PORT = "{port}"
RELEASE_DISTRIBUTION = "none"

[[task]]
name = "migrate"
run = ["bin/guestbook", "eval", "Guestbook.Release.migrate()"]

[health]
interval = "300ms"

[[health.check]]
name = "answers"
http = "http://{{{{node.address}}}}:{port}/"
timeout = "20s"

[upgrade]
bake = "1s"
"#,
        directory = directory.display(),
    )
}

/// Signs the guestbook on one node after the other, until it is dropped.
struct Guests {
    signed: Arc<AtomicU64>,
    _task: AbortOnDropHandle<()>,
}

impl Guests {
    fn start(apps: Vec<SocketAddr>) -> Self {
        let signed = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&signed);
        let signing = async move {
            for app in apps.into_iter().cycle() {
                if http::get(app, "/sign").await.is_ok_and(|answer| answer.status == 200) {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        Self { signed, _task: AbortOnDropHandle::new(tokio::spawn(signing)) }
    }

    fn signed(&self) -> u64 {
        self.signed.load(Ordering::Relaxed)
    }
}

/// The version that answers, and the number of entries in the database.
async fn answer(app: SocketAddr) -> anyhow::Result<(String, u64)> {
    let answer: Value = serde_json::from_str(&http::get(app, "/").await?.body)?;
    let version = answer["version"].as_str().context("the answer has no version")?;
    Ok((version.to_owned(), answer["entries"].as_u64().context("the answer has no number")?))
}

async fn roll(context: &SceneContext, version: &str, phase: &str) -> anyhow::Result<RolloutJson> {
    let rollout = context.cluster.ctl(0).roll(APP, version).await?;
    expect_phase(&rollout, phase)?;
    Ok(rollout)
}

/// Installs 1.0.0, rolls out 2.0.0 with its migration, and then 3.0.0, whose migration fails: no node changes, and no
/// entry is lost.
pub async fn migrate_database(context: &SceneContext) -> anyhow::Result<Vec<Figure>> {
    let cluster = &context.cluster;
    let ctl = context.cluster.ctl(0);
    let addresses: Vec<Ipv4Addr> =
        cluster.members().iter().filter_map(|member| ipv4(member.listen())).collect();
    let port = free_port(&addresses)?;
    let apps: Vec<SocketAddr> = addresses.iter().map(|address| SocketAddr::from((*address, port))).collect();
    let archives = context.samples.guestbooks().await?;
    for version in ["1.0.0", "2.0.0", "3.0.0"] {
        let archive = archives.join(format!("guestbook-{version}.tar.gz"));
        ctl.run(&["release", "push", &archive.to_string_lossy()]).await?;
    }
    let path = cluster.directory().join("guestbook.toml");
    fs::write(&path, spec(cluster.directory(), port))?;
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await?;
    let refused = ctl.expect_refusal(&["plan", APP, "1.0.0"]).await?;
    ensure!(refused.contains("DATABASE_PASSWORD"), "the missing secret is not named: {refused}");
    ctl.run_with_input(&["app", "secret", "set", APP, "DATABASE_PASSWORD", "-"], PASSWORD).await?;
    roll(context, "1.0.0", "completed").await?;
    for app in &apps {
        let answers = async || Ok((answer(*app).await?.0 == "1.0.0").then_some(()));
        wait::until("the guestbook answers", HEALTH_PATIENCE, answers).await?;
    }

    let guests = Guests::start(apps.clone());
    let migrated = roll(context, "2.0.0", "completed").await?;
    ensure!(migrated.tasks[0].output.contains("migration 2: done"), "{:?}", migrated.tasks);
    let failed = roll(context, "3.0.0", "refused").await?;
    ensure!(failed.tasks[0].state == "failed", "{:?}", failed.tasks);
    let touched = failed.nodes.iter().filter(|node| node.touched).count() as u64;
    let signed = guests.signed();
    drop(guests);

    let mut versions = Vec::new();
    for app in &apps {
        versions.push(answer(*app).await?.0);
    }
    ensure!(versions.iter().all(|version| version == "2.0.0"), "{versions:?} answer");
    let (_, entries) = answer(apps[0]).await?;
    Ok(vec![
        Figure::some("entries_acknowledged", signed),
        Figure::exactly("entries_lost", signed.saturating_sub(entries), 0),
        Figure::exactly("nodes_changed_by_a_failed_migration", touched, 0),
        Figure::exactly("files_with_the_password", files_with_password(cluster.directory())?, 0),
    ])
}

fn ipv4(address: SocketAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(address) = address.ip() { Some(address) } else { None }
}

/// Logs and the replicated state, on all nodes. What only the owner of the apps can read may hold it.
fn files_with_password(directory: &Path) -> anyhow::Result<u64> {
    use std::os::unix::fs::PermissionsExt as _;
    let (mut found, mut directories) = (0, vec![directory.to_owned()]);
    while let Some(directory) = directories.pop() {
        // The daemons keep running, so whatever was listed may be gone by now.
        let Some(entries) = unless_gone(fs::read_dir(&directory))? else { continue };
        for entry in entries {
            let path = entry?.path();
            let Some(metadata) = unless_gone(path.symlink_metadata())? else { continue };
            if metadata.is_dir() {
                directories.push(path);
            } else if metadata.is_file() {
                let is_public = metadata.permissions().mode() & 0o077 != 0;
                let is_state =
                    path.extension().is_some_and(|extension| extension == "redb" || extension == "log");
                let content = if is_public || is_state { unless_gone(fs::read(&path))? } else { None };
                let content = content.unwrap_or_default();
                found += u64::from(content.windows(PASSWORD.len()).any(|part| part == PASSWORD.as_bytes()));
            }
        }
    }
    Ok(found)
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

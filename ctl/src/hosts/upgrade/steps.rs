//! A thin loop around the planner that polls the nodes, takes one step and waits for it to succeed. It stores nothing,
//! so running it again resumes an interrupted upgrade.

use super::package::SignedPackage;
use super::planner::{self, AskedNode, ClusterView, InstalledRelupd, UpgradeStep};
use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::error::{Context as _, describe};
use crate::output::human;
use crate::output::progress::Upload;
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::transfer::push::CHUNK;
use relupd_core::format::Format;
use relupd_core::risk::{FORCE, Risk, RiskKind};
use relupd_core::words::AWAITING_RAISE;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1::{self, HostUpgradePhase as Phase};
use serde::Serialize;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One line of the output. In JSON, `event` is stable and `text` is for people.
#[derive(Serialize)]
struct Progress<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    node: &'a str,
    text: String,
}

pub(crate) struct ClusterUpgrade {
    pub(crate) package: SignedPackage,
    pub(crate) timeout: Duration,
    pub(crate) limit: Option<usize>,
    /// Accepts a raise of the format.
    pub(crate) force: bool,
}

impl ClusterUpgrade {
    /// Prints the steps without taking them.
    pub(crate) async fn dry_run(&self, session: &Session) -> anyhow::Result<Exit> {
        let view = poll(session).await?;
        self.announce(session, &view)?;
        let steps = planner::all_steps(view, &self.package.new);
        for step in &steps {
            report(session, step)?;
        }
        match steps.last() {
            Some(UpgradeStep::Refuse { reason }) => Err(reason.clone().into()),
            Some(_) | None => Ok(Exit::Done),
        }
    }

    /// Prints the planner's warnings, and returns whether it has any. Fails if the upgrade cannot take `--limit`.
    fn announce(&self, session: &Session, view: &ClusterView) -> anyhow::Result<bool> {
        let warnings = planner::warnings(view, &self.package.new);
        for warning in &warnings {
            emit(session, "warning", "", format!("warning: {warning}"))?;
        }
        if self.limit.is_some() {
            planner::check_may_stop(view, &self.package.new)?;
        }
        Ok(!warnings.is_empty())
    }

    /// Takes the steps, until every host is upgraded or one of them stops the upgrade.
    pub(crate) async fn run(&self, session: &mut Session) -> anyhow::Result<Exit> {
        let mut upgraded = 0;
        let mut is_announced = false;
        let mut wait = Wait::default();
        loop {
            let view = match poll(session).await {
                Ok(view) => view,
                Err(error) => {
                    wait.pause(describe(&error), self.timeout).await?;
                    // The connected node may be restarting, so this may pick another one.
                    let _again = session.reconnect().await;
                    continue;
                }
            };
            let step = planner::next_step(&view, &self.package.new);
            if !is_announced {
                is_announced = true;
                if self.announce(session, &view)? && !matches!(step, UpgradeStep::Refuse { .. }) {
                    let risk = Risk::new(RiskKind::RaisesFormat, "this upgrade cannot be undone");
                    let mut consent = Consent::new(session.format, false).with_flag(FORCE, self.force);
                    consent.obtain(session.format, &Risks::of([risk]), UNCHANGED).await?;
                    // The cluster may have changed while the question was open.
                    continue;
                }
            }
            match &step {
                UpgradeStep::Wait { reason } => {
                    wait.pause(reason.as_str().into(), self.timeout).await?;
                    continue;
                }
                UpgradeStep::Upgrade { .. } if self.limit.is_some_and(|limit| upgraded >= limit) => {
                    let text = "reached --limit; two versions are running until you rerun the command";
                    emit(session, "stopped", "", text.to_owned())?;
                    return Ok(Exit::InProgress);
                }
                UpgradeStep::Upgrade { node, .. } => {
                    report(session, &step)?;
                    if upgraded == 0 {
                        self.upload(session).await?;
                    }
                    if let Some(exit) = self.upgrade(session, node).await? {
                        return Ok(exit);
                    }
                    upgraded += 1;
                }
                UpgradeStep::HandOver { to, .. } => {
                    report(session, &step)?;
                    let request = v1::HandOverRequest { node: to.clone() };
                    // If the request came too late, the next poll decides whether it is still needed.
                    if let Err(error) = answer(session.upgrades().hand_over(request).await) {
                        wait.pause(Message::of(&error), self.timeout).await?;
                        continue;
                    }
                }
                UpgradeStep::Refuse { reason } => return Err(reason.clone().into()),
                UpgradeStep::Done { silent } => {
                    report(session, &step)?;
                    if view.format < Format::OF_0_7.0 && self.package.new.format >= Format::OF_0_7.0 {
                        session.format.note(message!(
                            "note: the cluster still uses format {}; {AWAITING_RAISE}", view.format;
                            hint: "run `relupctl cluster raise-format` once you are sure that you will not downgrade relupd"
                        ));
                    }
                    return Ok(if silent.is_empty() { Exit::Done } else { Exit::InProgress });
                }
            }
            wait = Wait::default();
        }
    }

    /// Upgrades one host. Returns an exit code if the whole upgrade must stop.
    async fn upgrade(&self, session: &mut Session, node: &str) -> anyhow::Result<Option<Exit>> {
        let started = human::now();
        // Unique, because no two orders for the same package and node are issued in the same millisecond.
        let order = format!("{}-{node}-{}", self.package.digest.short(), started.as_millisecond());
        let request = v1::UpgradeNodeRequest {
            node: node.to_owned(),
            order: order.clone(),
            statement: self.package.statement.clone(),
            signature: self.package.signature.clone(),
        };
        // If the connected daemon is the one being upgraded, its response may be lost although the order arrived.
        if let Err(error) = answer(session.upgrades().upgrade_node(request).await)
            && !error.is_lost()
        {
            return Err(error.into());
        }
        let ended = self.wait_for(session, node, &order).await?;
        let took = human::span(Duration::from_secs((human::now() - started).as_secs().unsigned_abs()));
        match ended.phase() {
            Phase::Installed => {
                let text = format!("{node}: upgraded {} -> {} in {took}, healthy", ended.from, ended.to);
                emit(session, "upgraded", node, text)?;
                Ok(None)
            }
            Phase::Reverted => {
                let text = format!(
                    "{node}: rolled back to {} automatically: {}; no further nodes will be upgraded",
                    ended.from, ended.reason
                );
                emit(session, "reverted", node, text)?;
                Ok(Some(Exit::Halted))
            }
            Phase::Refused => Err(Message::from_line(&ended.reason))
                .context(format!("{node} refused the package and is unchanged")),
            Phase::Failed => {
                emit(session, "failed", node, format!("{node} needs an operator: {}", ended.reason))?;
                Ok(Some(Exit::NeedsOperator))
            }
            Phase::Unspecified | Phase::Installing | Phase::Checking | Phase::Reverting => {
                bail!("the upgrade of {node} has not finished: it is {}", human::label(ended.phase()))
            }
        }
    }

    /// Waits until the host's installer has finished this order. Its daemon and the connected one may be down
    /// meanwhile.
    async fn wait_for(
        &self,
        session: &mut Session,
        node: &str,
        order: &str,
    ) -> anyhow::Result<v1::HostUpgrade> {
        let mut wait = Wait::default();
        loop {
            let request = v1::GetUpgradeRequest { nodes: vec![node.to_owned()] };
            let reason = match answer(session.upgrades().get_upgrade(request).await) {
                Err(error) => {
                    let _again = session.reconnect().await;
                    Message::of(&error)
                }
                Ok(got) => match got.nodes.into_iter().next() {
                    Some(found) if !found.unreachable.is_empty() => Message::from_line(&found.unreachable),
                    Some(v1::NodeUpgrade { upgrade: Some(upgrade), .. }) if upgrade.order == order => {
                        if is_end(upgrade.phase()) {
                            return Ok(upgrade);
                        }
                        message!("its installer is {}", human::label(upgrade.phase()))
                    }
                    Some(_) | None => {
                        "its installer has not started (see `systemctl status relupd-upgrade`)".into()
                    }
                },
            };
            wait.pause(reason.context(node), self.timeout).await?;
        }
    }

    /// Uploads the package to the connected node, from which the others fetch it.
    async fn upload(&self, session: &Session) -> anyhow::Result<()> {
        let SignedPackage { content, digest, .. } = &self.package;
        let count = content.chunks(CHUNK).count();
        let parts =
            Vec::from_iter(content.chunks(CHUNK).enumerate().map(|(index, chunk)| v1::UploadFilesRequest {
                digest: digest.to_string(),
                chunk: chunk.to_vec(),
                last: index + 1 == count,
            }));
        let mut progress = Upload::new(content.len() as u64, session.format);
        let parts = parts.into_iter().inspect(move |part| progress.add(part.chunk.len()));
        answer(
            session
                .for_transfer(content.len() as u64)
                .releases()
                .upload_files(tokio_stream::iter(parts))
                .await,
        )?;
        let size = human::size(content.len() as u64);
        emit(session, "uploaded", "", format!("uploaded relupd {} ({size})", self.package.new.version))
    }
}

const fn is_end(phase: Phase) -> bool {
    match phase {
        Phase::Unspecified | Phase::Installing | Phase::Checking | Phase::Reverting => false,
        Phase::Installed | Phase::Reverted | Phase::Refused | Phase::Failed => true,
    }
}

/// Tracks how long one condition has been waited for.
#[derive(Default)]
struct Wait {
    since: Option<jiff::Timestamp>,
}

impl Wait {
    /// Sleeps until the next poll; fails once the timeout is reached.
    async fn pause(&mut self, reason: Message, timeout: Duration) -> anyhow::Result<()> {
        let now = human::now();
        let since = *self.since.get_or_insert(now);
        if (now - since).as_secs().unsigned_abs() >= timeout.as_secs() {
            let timed_out =
                message!("timed out after {}", human::span(timeout); hint: "rerun the command to resume");
            return Err(reason.context(timed_out).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// Asks every node for its version and its installer's progress.
async fn poll(session: &Session) -> anyhow::Result<ClusterView> {
    let got = answer(session.upgrades().get_upgrade(v1::GetUpgradeRequest::default()).await)?;
    Ok(ClusterView {
        format: u16::try_from(got.format)?,
        rollouts: got.rollouts,
        nodes: got.nodes.into_iter().map(node).collect(),
    })
}

fn node(found: v1::NodeUpgrade) -> AskedNode {
    let votes = found.raft_role() == v1::RaftRole::Voter;
    let busy = found.upgrade.as_ref().is_some_and(|upgrade| !is_end(upgrade.phase()));
    let daemon = if found.unreachable.is_empty() {
        Ok(InstalledRelupd {
            version: found.version,
            architecture: found.architecture,
            confirmed: found.confirmed,
            trusted: found.trusted,
            busy,
        })
    } else {
        Err(found.unreachable)
    };
    AskedNode { name: found.name, votes, leads: found.leader, drained: found.drained, daemon }
}

fn report(session: &Session, step: &UpgradeStep) -> anyhow::Result<()> {
    match step {
        UpgradeStep::Upgrade { node, because } => {
            emit(session, "upgrade", node, format!("{node}: {because}"))
        }
        UpgradeStep::HandOver { from, to } => {
            emit(session, "hand-over", from, format!("{from}: transferring leadership to {to}"))
        }
        UpgradeStep::Wait { reason } => emit(session, "wait", "", format!("waiting: {reason}")),
        // The caller fails with the reason.
        UpgradeStep::Refuse { .. } => Ok(()),
        UpgradeStep::Done { silent } if silent.is_empty() => {
            emit(session, "done", "", "all nodes run this version".to_owned())
        }
        UpgradeStep::Done { silent } => {
            let text = format!(
                "all reachable nodes run this version; skipped {}: rerun the command when they are reachable",
                silent.join(", ")
            );
            emit(session, "done", "", text)
        }
    }
}

fn emit(session: &Session, event: &str, node: &str, text: String) -> anyhow::Result<()> {
    session.format.print_next(&Progress { event, node, text }, |progress| progress.text.clone())
}

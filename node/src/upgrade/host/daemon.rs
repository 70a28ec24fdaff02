//! Checks the health of this host's daemon through its local socket.

use relupd_proto::api::v1::GetStatusRequest;
use relupd_proto::api::v1::cluster_service_client::ClusterServiceClient;
use relupd_sys::clock::{Monotonic, monotonic};
use std::path::PathBuf;
use std::time::Duration;
use tonic::transport::Endpoint;

/// The daemon waits up to two seconds for a quorum before it replies.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A daemon that stays healthy for this long has opened its state, joined and caught up.
const BAKE: Duration = Duration::from_secs(3);

/// Why the daemon is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub(super) enum DaemonProblem {
    #[error("the daemon is not listening")]
    NotListening,
    #[error("no response within {POLL_TIMEOUT:?}")]
    Silent,
    /// The daemon's own message.
    #[error("{0}")]
    Reported(String),
    #[error("the daemon's response is incomplete")]
    Incomplete,
    #[error("it is not in a cluster")]
    NoCluster,
    #[error("it has no quorum")]
    NoQuorum,
    #[error("it is not among the cluster's nodes")]
    Unknown,
    #[error("relupd {0} is still running")]
    OtherVersion(String),
    #[error("cannot query it: {0}")]
    Client(String),
}

pub(super) struct LocalDaemon {
    pub(super) socket: PathBuf,
    pub(super) time_limit: Duration,
}

impl DaemonProbe for LocalDaemon {
    fn check_health(&self) -> Result<(), DaemonProblem> {
        block_on(self.poll()).map(drop)
    }

    fn wait_until_healthy(&self, version: &str) -> Result<(), DaemonProblem> {
        block_on(async {
            let mut trial = Trial::new(monotonic(), self.time_limit);
            loop {
                let seen = self.poll().await.and_then(|found| {
                    if found == version { Ok(()) } else { Err(DaemonProblem::OtherVersion(found)) }
                });
                if let Some(verdict) = trial.evaluate(monotonic(), seen) {
                    return verdict;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }
}

impl LocalDaemon {
    /// Returns the daemon's version if it has a quorum and has every acknowledged change.
    async fn poll(&self) -> Result<String, DaemonProblem> {
        let polled = tokio::time::timeout(POLL_TIMEOUT, async {
            let endpoint = Endpoint::from_shared(format!("unix://{}", self.socket.display()));
            let endpoint = endpoint.map_err(|error| DaemonProblem::Client(error.to_string()))?;
            let channel = endpoint.connect().await.map_err(|_| DaemonProblem::NotListening)?;
            let answer = ClusterServiceClient::new(channel).get_status(GetStatusRequest::default()).await;
            let answer = answer.map_err(|status| DaemonProblem::Reported(status.message().to_owned()))?;
            Ok(answer.into_inner().cluster)
        });
        let cluster = polled.await.map_err(|_| DaemonProblem::Silent)??.ok_or(DaemonProblem::Incomplete)?;
        if cluster.cluster_id.is_empty() {
            return Err(DaemonProblem::NoCluster);
        }
        if !cluster.confirmed {
            return Err(DaemonProblem::NoQuorum);
        }
        let own = cluster.nodes.into_iter().find(|node| node.id == cluster.this_node);
        own.map(|node| node.daemon_version).ok_or(DaemonProblem::Unknown)
    }
}

/// Evaluates a series of polls. A daemon passes if it stays healthy throughout the bake, and fails if it is unhealthy
/// at the deadline.
struct Trial {
    end: Monotonic,
    healthy_since: Option<Monotonic>,
}

impl Trial {
    fn new(now: Monotonic, time_limit: Duration) -> Self {
        Self { end: now + time_limit, healthy_since: None }
    }

    fn evaluate(
        &mut self,
        now: Monotonic,
        seen: Result<(), DaemonProblem>,
    ) -> Option<Result<(), DaemonProblem>> {
        match seen {
            Ok(()) => {
                let since = *self.healthy_since.get_or_insert(now);
                (now.since(since) >= BAKE).then_some(Ok(()))
            }
            Err(why) => {
                self.healthy_since = None;
                (now >= self.end).then_some(Err(why))
            }
        }
    }
}

fn block_on<T>(work: impl Future<Output = Result<T, DaemonProblem>>) -> Result<T, DaemonProblem> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| DaemonProblem::Client(error.to_string()))?.block_on(work)
}

/// Checks the health of this host's daemon.
pub(crate) trait DaemonProbe {
    /// Checks that the daemon is running and has a quorum.
    fn check_health(&self) -> Result<(), DaemonProblem>;
    /// Waits until a daemon of this version has stayed healthy for a while. On timeout, returns the last problem.
    fn wait_until_healthy(&self, version: &str) -> Result<(), DaemonProblem>;
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_daemon_that_stays_healthy_passes_after_the_bake() {
        let start = monotonic();
        let mut trial = Trial::new(start, 10 * SECOND);
        assert_eq!(trial.evaluate(start + SECOND, Ok(())), None);
        assert_eq!(trial.evaluate(start + 2 * SECOND, Ok(())), None);
        assert_eq!(trial.evaluate(start + 4 * SECOND, Ok(())), Some(Ok(())));
    }

    #[test]
    fn a_daemon_that_crashes_restarts_its_bake() {
        let start = monotonic();
        let mut trial = Trial::new(start, 10 * SECOND);
        assert_eq!(trial.evaluate(start, Ok(())), None);
        assert_eq!(trial.evaluate(start + 2 * SECOND, Err(DaemonProblem::NotListening)), None);
        assert_eq!(trial.evaluate(start + 4 * SECOND, Ok(())), None);
        assert_eq!(trial.evaluate(start + 7 * SECOND, Ok(())), Some(Ok(())));
    }

    #[test]
    fn a_daemon_that_is_never_healthy_fails_at_the_deadline() {
        let start = monotonic();
        let mut trial = Trial::new(start, 10 * SECOND);
        assert_eq!(trial.evaluate(start + 9 * SECOND, Err(DaemonProblem::NotListening)), None);
        let verdict = trial.evaluate(start + 10 * SECOND, Err(DaemonProblem::NotListening));
        assert_eq!(verdict, Some(Err(DaemonProblem::NotListening)));
    }
}

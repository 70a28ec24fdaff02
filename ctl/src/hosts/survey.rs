//! Logs in to the hosts and inspects them.

use super::facts::{self, Facts, Status};
use super::failure::Failure;
use super::shell::Shell;
use crate::connection::Remote;
use crate::connection::membership::login_like;
use crate::error::{Context as _, describe};
use crate::output::{OutputFormat, human};
use crate::ssh::{Host, Prompts};
use futures::future::join_all;
use relupd_core::{Message, ensure, message};

#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) hosts: Vec<(Shell, Facts)>,
    pub(crate) failures: Vec<Failure>,
}

impl Survey {
    /// Inspects these hosts, and then the others that their cluster knows. `cluster` is its ID, if that is known.
    pub(crate) async fn of(hosts: &[Host], cluster: Option<&str>, app: &str, format: OutputFormat) -> Self {
        let mut survey = Self::default();
        survey.inspect(hosts, app, format).await;
        let others = survey.others(cluster).unwrap_or_default();
        survey.inspect(&others, app, format).await;
        survey
    }

    /// Only the nodes of a context's cluster, with its status. Fails unless one of them can be reached as root.
    pub(crate) async fn of_members(remote: &Remote, format: OutputFormat) -> anyhow::Result<(Self, Status)> {
        ensure!(
            !remote.ssh.is_empty(),
            "this command logs in to the hosts as root, but it knows none of them";
            hint: "pass --ssh HOST, or use a context from `relupctl setup`"
        );
        let cluster = remote.identity.cluster();
        let mut survey = Self::of(&remote.ssh, Some(cluster), "", format).await;
        let Some((_, status)) = survey.best_informed(Some(cluster)) else {
            let mut reasons = vec![message!("cannot use any of the cluster's hosts as root")];
            reasons.extend(
                survey.failures.into_iter().map(|failure| failure.error.context(failure.host.to_string())),
            );
            return Err(Message::join(reasons, "; ").into());
        };
        let status = status.clone();
        survey.hosts.retain(|(_, facts)| {
            status.nodes.iter().any(|node| facts.node().is_some_and(|own| own.id == node.id))
        });
        Ok((survey, status))
    }

    /// Logins that need the user take turns.
    pub(crate) async fn inspect(&mut self, hosts: &[Host], app: &str, format: OutputFormat) {
        let mut shells = Vec::from_iter(hosts.iter().map(|host| Shell::new(host.clone(), format)));
        let logins = join_all(shells.iter_mut().map(|shell| shell.log_in(Prompts::Never))).await;
        let mut ready = Vec::new();
        for (mut shell, login) in shells.into_iter().zip(logins) {
            ready.push(shell.finish_login(login).await.map(|()| shell));
        }
        let inspections = ready.into_iter().map(async |shell| {
            let shell = shell?;
            let output = shell.run(facts::SCRIPT, &[app], &[]).await.context("cannot inspect it")?;
            let facts = Facts::parse(&output, shell.arrival, human::now()).context("cannot use it")?;
            anyhow::Ok((shell, facts))
        });
        for (host, result) in hosts.iter().zip(join_all(inspections).await) {
            match result {
                Ok(inspected) => self.hosts.push(inspected),
                Err(error) => self.failures.push(Failure { host: host.clone(), error: describe(&error) }),
            }
        }
    }

    /// A node that was removed has an outdated view.
    pub(crate) fn best_informed(&self, cluster: Option<&str>) -> Option<(&Host, &Status)> {
        let members = self.hosts.iter().filter_map(|(shell, facts)| Some((&shell.host, facts.cluster()?)));
        let members =
            members.filter(|(_, status)| cluster.is_none_or(|id| status.cluster_id.eq_ignore_ascii_case(id)));
        members.max_by_key(|(_, status)| status.as_of_index)
    }

    /// The logins of the nodes that have not been tried.
    fn others(&self, cluster: Option<&str>) -> Option<Vec<Host>> {
        let (host, status) = self.best_informed(cluster)?;
        let user = host.destination()?.user;
        let recorded = &status.nodes.iter().find(|node| node.id == status.this_node)?.ssh;
        let tried =
            self.hosts.iter().map(|(shell, _)| &shell.host).chain(self.failures.iter().map(|one| &one.host));
        let tried = Vec::from_iter(tried.filter_map(Host::destination));
        let is_reached =
            |id: &str| self.hosts.iter().any(|(_, facts)| facts.node().is_some_and(|own| own.id == id));
        let is_untried = |host: &Host| {
            host.destination().is_some_and(|new| !tried.iter().any(|old| old.is_same_machine(&new)))
        };
        let missing = status.nodes.iter().filter(|node| !is_reached(&node.id));
        Some(missing.filter_map(|node| login_like(&node.ssh, &user, recorded)).filter(is_untried).collect())
    }
}

//! Lets a teammate's ssh key use the tunnel account on every host.

use super::facts::{Operator, Status};
use super::survey::Survey;
use super::tunnel;
use super::tunnel_keys::TunnelKeys;
use crate::connection::Remote;
use crate::error::describe;
use crate::output::OutputFormat;
use crate::ssh::{Destination, Host};
use relupd_core::Message;
use relupd_proto::api::v1;

pub(crate) struct Hosts {
    survey: Survey,
    status: Status,
}

#[derive(Default)]
pub(crate) struct Admission {
    /// The logins that accept the key, and the address of the node behind each.
    pub(crate) routes: Vec<(Host, String)>,
    /// The names of the other nodes.
    pub(crate) missed: Vec<String>,
    pub(crate) errors: Vec<Message>,
}

impl Hosts {
    pub(crate) async fn log_in(remote: &Remote, format: OutputFormat) -> anyhow::Result<Self> {
        let (survey, status) = Survey::of_members(remote, format).await?;
        Ok(Self { survey, status })
    }

    pub(crate) async fn admit(&self, operator: &v1::Operator, keys: &str) -> Admission {
        let added_at = operator.added_at.unwrap_or_default().to_string();
        let operator = Operator { name: operator.name.clone(), added_at };
        let members = Vec::from_iter(self.survey.hosts.iter().map(|(_, facts)| facts));
        let addresses = Vec::from_iter(self.status.nodes.iter().map(|node| node.address.to_string()));
        let mut admission = Admission::default();
        admission.missed.extend(self.status.nodes.iter().map(|node| node.name.clone()));
        admission
            .errors
            .extend(self.survey.failures.iter().map(|one| one.error.clone().context(one.host.to_string())));
        for (shell, facts) in &self.survey.hosts {
            let Some(node) = facts.node() else { continue };
            let mut wanted = TunnelKeys::wanted(facts, &members);
            wanted.add_teammate(&operator, keys);
            let destinations = tunnel::destinations(&facts.tunnel, &addresses);
            if let Err(error) = tunnel::allow(shell, &wanted.to_string(), destinations).await {
                admission.errors.push(describe(&error).context(shell.host.to_string()));
                continue;
            }
            let login = Destination::parse(&node.ssh).or_else(|| shell.host.destination());
            let login = login.and_then(|login| login.with_user(tunnel::USER).to_string().parse().ok());
            admission.routes.extend(login.map(|login| (login, node.address.to_string())));
            admission.missed.retain(|name| *name != node.name);
        }
        admission
    }
}

//! Resolves an app's spec for one node by expanding its variables. With `[listen]`, `{{app.port}}` in the environment
//! and in health checks expands to a slot's port.

use super::app::{AppSpec, DriverKind, HealthCheck, HealthPolicy, Probe, ServiceKind};
use super::check;
use super::distribution::{DistributionMode, MODE_VARIABLE};
use super::listen::{Listening, names_port, with_port};
use super::programs::{Hooks, Programs, Task};
use super::template::{Addresses, NodeVariables, TemplateError, expand, expand_with, secrets_in};
use super::upgrade::HotPolicy;
use crate::Message;
use crate::checks::{CheckName, CheckPolicy};
use crate::ids::{AppName, ReleaseName};
use crate::slots::Slot;
use crate::state::node::NodeRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// An app's spec on one node, with its variables expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedSpec {
    pub name: AppName,
    /// As in the `.rel` file of its releases.
    pub release: ReleaseName,
    /// The release root on this node.
    pub root: PathBuf,
    pub driver: DriverKind,
    pub service: ServiceKind,
    /// `None`: the daemon's own user.
    pub user: Option<String>,
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub network: Network,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    pub health: HealthPolicy,
    /// The hardening that programs and NIFs must have.
    pub required_hardening: BTreeSet<String>,
    pub hot: HotPolicy,
    /// A hot upgrade need not start new children; the next restart does.
    pub may_leave_children: bool,
    /// Paths in the release that the app writes to.
    pub writable: BTreeSet<String>,
    pub programs: Programs,
}

/// `[listen]` and `distribution.mode` on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    pub listening: Option<Listening>,
    pub distribution: DistributionMode,
}

impl Network {
    /// Adds the variables that carry these settings to the launcher. Only for an environment that is stored or executed.
    #[must_use]
    pub fn encode_into(&self, mut environment: BTreeMap<String, String>) -> BTreeMap<String, String> {
        if self.distribution != DistributionMode::Release {
            environment.insert(MODE_VARIABLE.to_owned(), self.distribution.word().to_owned());
        }
        environment.extend(self.listening.iter().flat_map(Listening::variables));
        environment
    }
}

/// Why a spec does not work on this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum ResolveError {
    #[error("app {app}, `{field}`")]
    #[diagnostic(forward(source))]
    Template {
        app: AppName,
        field: String,
        #[source]
        source: TemplateError,
    },
    /// The string is invalid once this node's values are filled in.
    #[error("app {app}, `{field}` on node {node}: {reason}")]
    #[diagnostic(forward(reason))]
    Invalid { app: AppName, field: String, node: String, reason: Message },
    #[error("app {app} is not set up on this host ({reason})")]
    #[diagnostic(help(
        "run `relupctl setup` in its project, run `relupctl app setup {app}` there as root, \
         or set `root` in its spec"
    ))]
    NotSetUp { app: AppName, reason: String },
}

pub fn resolve(spec: &AppSpec, node: &NodeVariables) -> Result<ResolvedSpec, ResolveError> {
    resolve_for(Slot::A, spec, node)
}

/// The health checks target `slot`. The environment is always slot a's; `relupd launch` derives slot b's from it.
pub fn resolve_for(slot: Slot, spec: &AppSpec, node: &NodeVariables) -> Result<ResolvedSpec, ResolveError> {
    let resolver = Resolver { spec, node };
    let root = resolver.expand("root", &spec.root, Addresses::Plain)?;
    let mut environment: BTreeMap<String, String> = spec
        .environment
        .iter()
        .map(|(name, value)| {
            let field = format!("environment.{name}");
            Ok((name.clone(), resolver.expand(&field, value, Addresses::Plain)?))
        })
        .collect::<Result<_, ResolveError>>()?;
    let network =
        Network { listening: resolver.listening(&mut environment)?, distribution: spec.distribution.mode };
    let checks =
        spec.health.checks.iter().map(|check| resolver.check(check, slot)).collect::<Result<_, _>>()?;
    Ok(ResolvedSpec {
        name: spec.name.clone(),
        release: spec.release.clone(),
        root: check::root(&root).map_err(|reason| resolver.invalid("root", reason))?,
        driver: spec.driver.clone(),
        service: spec.service.clone(),
        user: spec.user.clone(),
        arguments: resolver.expand_all("restart.arguments", &spec.arguments)?,
        environment,
        network,
        stop_grace: spec.stop_grace,
        health: HealthPolicy { checks, ..spec.health.clone() },
        may_leave_children: spec.upgrade.preflight.of(&CheckName::CHILDREN) == CheckPolicy::Warn,
        required_hardening: spec.upgrade.preflight.require_hardening.clone(),
        hot: (*spec.upgrade.hot).clone(),
        writable: spec.paths.writable.clone(),
        programs: resolver.programs()?,
    })
}

/// The environment variables that contain secrets, with their values on this node. An unknown secret is left
/// unexpanded; a rollout cannot be planned while a secret is unset.
pub fn secret_variables(
    spec: &AppSpec,
    node: &NodeVariables,
    secrets: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, ResolveError> {
    let resolver = Resolver { spec, node };
    let with_secrets = spec.environment.iter().filter(|(_, value)| !secrets_in(value).is_empty());
    let filled = with_secrets.map(|(name, value)| {
        let value = expand_with(value, node, Addresses::Plain, |secret| secrets.get(secret).cloned());
        let value = value.map_err(|source| resolver.template(&format!("environment.{name}"), source))?;
        check::check_variable_size(name, &value).map_err(|reason| resolver.invalid("environment", reason))?;
        Ok((name.clone(), value))
    });
    filled.collect()
}

/// The release root of this app on a node; `None` if the spec does not work there.
#[must_use]
pub fn root_on(spec: &AppSpec, node: &NodeRecord) -> Option<PathBuf> {
    check::root(&text_on(&spec.root, node)?).ok()
}

/// `None` if the node lacks a label.
pub(crate) fn text_on(text: &str, node: &NodeRecord) -> Option<String> {
    let variables = NodeVariables {
        id: node.id,
        name: node.name.clone(),
        address: node.address.ip(),
        labels: node.labels.clone(),
    };
    expand(text, &variables, Addresses::Plain).ok()
}

struct Resolver<'s> {
    spec: &'s AppSpec,
    node: &'s NodeVariables,
}

impl Resolver<'_> {
    /// Also fills in the port of slot a in `environment`.
    fn listening(
        &self,
        environment: &mut BTreeMap<String, String>,
    ) -> Result<Option<Listening>, ResolveError> {
        let Some(listen) = &self.spec.listen else { return Ok(None) };
        let address = self.expand("listen.address", &listen.address, Addresses::Bracketed)?;
        let address =
            check::listen_address(&address).map_err(|reason| self.invalid("listen.address", reason))?;
        let (mut of_b, [a, b]) = (BTreeMap::new(), listen.ports);
        for (name, value) in environment.iter_mut().filter(|(_, value)| names_port(value)) {
            of_b.insert(name.clone(), with_port(value, b));
            *value = with_port(value, a);
        }
        Ok(Some(Listening { address, by: listen.by, ports: listen.ports, of_b }))
    }

    fn check(&self, check: &HealthCheck, slot: Slot) -> Result<HealthCheck, ResolveError> {
        let own = |text: &String| match &self.spec.listen {
            Some(listen) => with_port(text, *slot.of(&listen.ports)),
            None => text.clone(),
        };
        let field = format!("health check {}", check.name);
        let probe = match &check.probe {
            Probe::Http { url, status, body, headers } => {
                let url = self.expand(&field, &own(url), Addresses::Bracketed)?;
                check::http_url(&url).map_err(|reason| self.invalid(&field, reason))?;
                let mut headers = headers.clone();
                for (name, value) in &mut headers {
                    *value = self.expand(&field, value, Addresses::Bracketed)?;
                    check::header(name, value).map_err(|reason| self.invalid(&field, reason))?;
                }
                Probe::Http { url, status: *status, body: body.clone(), headers }
            }
            Probe::Tcp { address } => {
                let address = self.expand(&field, &own(address), Addresses::Bracketed)?;
                check::tcp_address(&address).map_err(|reason| self.invalid(&field, reason))?;
                Probe::Tcp { address }
            }
            Probe::Exec { command } => {
                let command = self.expand_all(&field, &command.iter().map(own).collect::<Vec<_>>())?;
                check::exec_command(&command).map_err(|reason| self.invalid(&field, reason))?;
                Probe::Exec { command }
            }
        };
        Ok(HealthCheck { name: check.name.clone(), timeout: check.timeout, probe })
    }

    fn expand_all(&self, field: &str, texts: &[String]) -> Result<Vec<String>, ResolveError> {
        texts.iter().map(|text| self.expand(field, text, Addresses::Plain)).collect()
    }

    fn programs(&self) -> Result<Programs, ResolveError> {
        let Programs { tasks, hooks, needs_no_task } = &*self.spec.programs;
        let task = |task: &Task| {
            let run = self.expand_all(&format!("task {}", task.name), &task.run)?;
            Ok(Task { run, ..task.clone() })
        };
        Ok(Programs {
            needs_no_task: *needs_no_task,
            tasks: tasks.iter().map(task).collect::<Result<_, ResolveError>>()?,
            hooks: Hooks {
                before_stop: self.expand_all("hooks.before_stop", &hooks.before_stop)?,
                after_start: self.expand_all("hooks.after_start", &hooks.after_start)?,
                timeout: hooks.timeout,
            },
        })
    }

    fn expand(&self, field: &str, text: &str, addresses: Addresses) -> Result<String, ResolveError> {
        expand(text, self.node, addresses).map_err(|source| self.template(field, source))
    }

    fn template(&self, field: &str, source: TemplateError) -> ResolveError {
        ResolveError::Template { app: self.spec.name.clone(), field: field.to_owned(), source }
    }

    fn invalid(&self, field: &str, reason: Message) -> ResolveError {
        ResolveError::Invalid {
            app: self.spec.name.clone(),
            field: field.to_owned(),
            node: self.node.name.clone(),
            reason,
        }
    }
}

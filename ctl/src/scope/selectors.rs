//! Decides whether the app that a command names agrees with `--env`, `--local` and `--spec`. Environments can share a
//! cluster, so a name alone could take a command for staging to production.

use crate::project::{LOCAL, Project};
use relupd_core::{Message, bail};

/// What the options select.
pub(crate) struct Selectors<'a> {
    pub(crate) project: &'a Project,
    /// The project's other specs, such as that of a worker.
    pub(crate) neighbors: Vec<Project>,
    pub(crate) environment: Option<&'a str>,
    /// Whether the user has passed `--spec`.
    pub(crate) has_spec: bool,
    pub(crate) app: String,
}

impl Selectors<'_> {
    /// An environment also selects a cluster, so it can be used to reach an app of another project there.
    pub(crate) fn expect_app(&self, named: &str) -> Result<(), Message> {
        if self.project.has_app(named) {
            return self.expect_environment(self.project, named);
        }
        let owners = Vec::from_iter(self.neighbors.iter().filter(|spec| spec.has_app(named)));
        if self.has_spec && (self.environment.is_none() || !owners.is_empty()) {
            bail!(
                "--spec selects app {}, not {named}", self.app;
                hint: "did you mean {}? To work on {named}, drop --spec or pass its spec", self.app
            );
        }
        owners.into_iter().try_for_each(|spec| self.expect_environment(spec, named))
    }

    /// Whether a command that names no app may act on this one.
    pub(crate) fn includes(&self, app: &str) -> bool {
        if self.has_spec || app == self.app {
            return app == self.app;
        }
        let is_related = self.neighbors.iter().any(|spec| spec.has_app(app));
        self.expect_app(app).is_ok() && (is_related || self.main_environment().is_none())
    }

    /// `named` is the name of the spec's app in one of its environments.
    fn expect_environment(&self, spec: &Project, named: &str) -> Result<(), Message> {
        let Some(environment) = self.environment else { return Ok(()) };
        let Some(meant) = spec.app(Some(environment)).filter(|meant| meant != named) else {
            return self.expect_section(spec, environment, named);
        };
        // The hint must not lead to an app of the same name in another cluster.
        let alternative = match (sibling(spec, environment, named), spec.context(environment)) {
            (Some(other), _) => format!(" To work on {named}, pass --env {other}"),
            (None, Ok(context)) if environment != LOCAL => {
                format!(" To work on {named} in this cluster, leave the project and pass --context {context}")
            }
            (None, _) => String::new(),
        };
        bail!(
            "{} selects app {meant}, not {named}", option(environment);
            hint: "did you mean {meant}?{alternative}"
        )
    }

    /// A worker whose spec and name say nothing of staging belongs to production, if the two share a cluster.
    fn expect_section(&self, spec: &Project, environment: &str, named: &str) -> Result<(), Message> {
        let Some(main) = self.main_environment() else { return Ok(()) };
        let is_in_environment = spec.environments().contains(&environment) || named.contains(environment);
        if is_in_environment || !spec.has_release_of(self.project) {
            return Ok(());
        }
        bail!(
            "the spec of {named} has no [env.{environment}]";
            hint: "did you mean {}? To work on {named}, pass --env {main}", self.app
        )
    }

    /// If the selected environment renames the app, the one in the same cluster that does not.
    fn main_environment(&self) -> Option<&str> {
        let name = self.project.app(None).filter(|name| *name != self.app)?;
        sibling(self.project, self.environment?, &name)
    }
}

/// The environment that has `app`, in the same cluster as `environment`.
fn sibling<'s>(spec: &'s Project, environment: &str, app: &str) -> Option<&'s str> {
    let context = spec.context(environment).ok()?;
    spec.environments().into_iter().find(|other| {
        spec.context(other).is_ok_and(|its| its == context)
            && spec.app(Some(other)).is_some_and(|its| its == app)
    })
}

fn option(environment: &str) -> String {
    if environment == LOCAL { "--local".to_owned() } else { format!("--env {environment}") }
}

//! Decides which project, environment, cluster and app a command works on, and for how long.
//!
//! Whatever interprets the global options belongs here. Commands get the project's spec and their session from `Scope`.

pub(crate) mod rollout_selector;
pub(crate) mod selectors;
pub(crate) mod since;
pub(crate) mod time_limit;

use crate::connection::contexts::Contexts;
use crate::connection::{Session, Target, TargetArgs, shell_word};
use crate::local::Local;
use crate::output::OutputFormat;
use crate::project::{LOCAL, Project, Selected};
use clap::Args;
use relupd_core::duration;
use relupd_core::{bail, ensure};
use selectors::Selectors;
use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    /// Show all checks, IDs and full digests
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
    /// How long to wait, e.g. 30s or 10m [default: 30s for most commands; no limit while watching]
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,
    /// Spec of the app to work on [default: the project's relupd.app.toml]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) spec: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

impl Global {
    /// The options that take another command to the same app and cluster, quoted for a shell.
    pub(crate) fn selectors(&self) -> Vec<String> {
        let mut options = self.target.options();
        if let Some(path) = &self.spec {
            options.push(format!("--spec {}", shell_word(path.display().to_string())));
        }
        options
    }

    /// The section of the spec that `--env` or `--local` selects.
    pub(crate) fn environment(&self) -> Option<&str> {
        if self.target.local { Some(LOCAL) } else { self.target.env.as_deref() }
    }

    /// The spec that `--spec` names, or else that of the project in this directory.
    pub(crate) fn project(&self) -> anyhow::Result<Option<Project>> {
        match &self.spec {
            Some(path) => Project::read(path).map(Some),
            None => Project::find(),
        }
    }
}

pub(crate) struct Scope {
    pub(crate) global: Global,
    /// Only if the command depends on it.
    pub(crate) project: Option<Project>,
    is_change: bool,
    announcement: Once,
}

impl Scope {
    /// Creates the scope, and reads the project if the command needs it. `given` is a spec that the command names itself.
    pub(crate) fn new(global: Global, is_change: bool, given: Option<Project>) -> anyhow::Result<Self> {
        let is_needed = is_change || global.environment().is_some() || global.spec.is_some();
        let project = if given.is_none() && is_needed { global.project()? } else { given };
        if let Some(project) = &project {
            project.check_environments()?;
        }
        if is_change
            && global.target.env.is_none()
            && !global.target.local
            && let Some(project) = project.as_ref()
        {
            let known = project.environments().join(", ");
            ensure!(
                known.is_empty(),
                "{} has environments", project.path.display();
                hint: "choose one with --env: {known}"
            );
        }
        Ok(Self { global, project, is_change, announcement: Once::new() })
    }

    pub(crate) fn project(&self) -> anyhow::Result<&Project> {
        Project::require(self.project.as_ref())
    }

    /// The name of the project's app in the chosen environment.
    pub(crate) fn own_app(&self) -> Option<String> {
        self.project.as_ref()?.app(self.global.environment())
    }

    /// Returns what the options select. `None` unless an option selects an app.
    pub(crate) fn selectors(&self) -> Option<Selectors<'_>> {
        let environment = self.global.environment();
        let has_spec = self.global.spec.is_some();
        if environment.is_none() && !has_spec {
            return None;
        }
        let project = self.project.as_ref()?;
        let app = self.own_app()?;
        Some(Selectors { project, neighbors: project.neighbors(), environment, has_spec, app })
    }

    /// Fails if the options select another app than this one, which the user has named too.
    pub(crate) fn expect_app(&self, named: &str) -> anyhow::Result<()> {
        let Some(selectors) = self.selectors() else { return Ok(()) };
        // A misspelt environment is the likelier mistake, and selects no app at all.
        if let Some(environment) = &self.global.target.env {
            selectors.project.context(environment)?;
        }
        Ok(selectors.expect_app(named)?)
    }

    /// The project's spec for the chosen environment.
    pub(crate) fn select(&self) -> anyhow::Result<Selected> {
        let (project, target) = (self.project()?, &self.global.target);
        if target.local {
            Local::of(Some(project))?.select(project)
        } else {
            project.select(target.env.as_deref())
        }
    }

    /// Connects to the cluster. Fails if the daemon is older than the previous release.
    pub(crate) async fn connect(&self) -> anyhow::Result<Session> {
        self.connect_to_any_version().await?.require_supported(self.global.target.local).await
    }

    /// Connects for a command that the upgrade of an old cluster needs, and that every released daemon understands.
    pub(crate) async fn connect_to_any_version(&self) -> anyhow::Result<Session> {
        let Global { output, verbose, timeout, .. } = &self.global;
        Session::open(self.target().await?, *output, *verbose, *timeout).await
    }

    /// Connects to the cluster of the environment that `deploy --from` names.
    pub(crate) async fn connect_to_source(&self, environment: &str) -> anyhow::Result<Session> {
        let Global { output, verbose, timeout, target, .. } = &self.global;
        let project = self.project()?;
        let context = project.context(environment)?;
        let own = target.env.as_deref().map(|own| project.context(own)).transpose()?;
        if own.as_ref() == Some(&context) {
            return self.connect().await;
        }
        let source = Target::of_source(&context, &Contexts::read()?, |name| std::env::var_os(name))?;
        Session::open(source, *output, *verbose, *timeout).await?.require_supported(false).await
    }

    /// The context that the spec names for the selected environment, or at its top if none is selected.
    pub(crate) fn spec_context(&self) -> anyhow::Result<Option<String>> {
        let target = &self.global.target;
        if let Some(environment) = &target.env {
            return self.project()?.context(environment).map(Some);
        }
        // A command that only reads works with a broken spec too, and can be pointed at any cluster.
        if target.local || (!self.is_change && target.names_cluster_by_flag()) {
            return Ok(None);
        }
        if let Some(project) = &self.project {
            return Ok(project.default_context.clone());
        }
        match self.global.project() {
            Ok(project) => Ok(project.and_then(|project| project.default_context)),
            Err(error) => {
                // The command may be about to show another cluster than the user expects.
                self.global.output.note(format!("warning: {error}, so its context is ignored"));
                Ok(None)
            }
        }
    }

    /// The project in this directory, also for a command that does not depend on it.
    pub(crate) fn project_if_readable(&self) -> Option<Project> {
        self.project.clone().or_else(|| self.global.project().ok().flatten())
    }

    pub(crate) async fn target(&self) -> anyhow::Result<Target> {
        let target = self.resolve().await?;
        if self.is_change
            && let Some(place) = self.place(&target)
        {
            self.announcement.call_once(|| self.global.output.note(format!("using {place}")));
        }
        Ok(target)
    }

    /// Names the environment and the context, unless there is only one that the user can mean.
    fn place(&self, target: &Target) -> Option<String> {
        let context = match target {
            Target::Remote(remote) => remote.context.as_deref(),
            Target::Socket(_) => None,
        };
        let contexts = Contexts::read().map_or(0, |contexts| contexts.names().len());
        let environments = self.project.as_ref().map_or(0, |project| project.environments().len());
        if contexts < 2 && environments < 2 {
            return None;
        }
        match (&self.global.target.env, context) {
            (Some(environment), Some(context)) => {
                Some(format!("environment {environment}, in context {context}"))
            }
            (Some(environment), None) => Some(format!("environment {environment}")),
            (None, Some(context)) => Some(format!("context {context}")),
            (None, None) => None,
        }
    }

    async fn resolve(&self) -> anyhow::Result<Target> {
        let target = &self.global.target;
        if target.local {
            return self.local().await;
        }
        let Some(context) = self.spec_context()? else { return target.clone().resolve() };
        let mut all = Vec::new();
        if let Some(project) = &self.project {
            all.extend(project.environments().into_iter().filter_map(|name| project.context(name).ok()));
            all.extend(project.default_context.clone());
        }
        target.clone().resolve_context(&context, &all)
    }

    async fn local(&self) -> anyhow::Result<Target> {
        let local = Local::of(self.project.as_ref())?;
        // Outside a project, a mistake must not start a cluster.
        if self.is_change && (self.project.is_some() || local.directory.exists()) {
            local.start(self.global.output).await?;
        } else if local.daemon().await.is_none() {
            bail!("the local cluster is not running"; hint: "start it with `relupctl deploy --local`");
        }
        Ok(Target::Socket(local.socket()))
    }
}

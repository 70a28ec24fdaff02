//! Decides which project, environment and cluster a command works on.

use crate::connection::contexts::Contexts;
use crate::connection::{Session, Target, TargetArgs};
use crate::local::Local;
use crate::output::OutputFormat;
use crate::project::{Project, Selected};
use clap::Args;
use relupd_core::{bail, ensure};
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
    #[arg(long, global = true, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

pub(super) struct Scope {
    pub(super) global: Global,
    /// Only if the command depends on it.
    pub(super) project: Option<Project>,
    is_change: bool,
}

impl Scope {
    /// `given` is a spec that the command names itself.
    pub(super) fn new(global: Global, is_change: bool, given: Option<Project>) -> anyhow::Result<Self> {
        let is_needed = is_change || global.target.local || global.target.env.is_some();
        let project = if given.is_none() && is_needed { Project::find()? } else { given };
        if let Some(project) = &project {
            project.check_environments()?;
        }
        if let Some(project) =
            project.as_ref().filter(|_| is_change && global.target.env.is_none() && !global.target.local)
        {
            let known = project.environments().join(", ");
            ensure!(
                known.is_empty(),
                "{} has environments", project.path.display();
                hint: "choose one with --env: {known}"
            );
        }
        Ok(Self { global, project, is_change })
    }

    pub(super) fn project(&self) -> anyhow::Result<&Project> {
        Project::require(self.project.as_ref())
    }

    /// The project's spec for the chosen environment.
    pub(super) fn select(&self) -> anyhow::Result<Selected> {
        let (project, target) = (self.project()?, &self.global.target);
        if target.local {
            Local::of(Some(project))?.select(project)
        } else {
            project.select(target.env.as_deref())
        }
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Session> {
        let Global { output, verbose, timeout, .. } = &self.global;
        Session::open(self.target().await?, *output, *verbose, *timeout).await
    }

    /// Connects to the cluster of the environment that `deploy --from` names.
    pub(super) async fn connect_to_source(&self, environment: &str) -> anyhow::Result<Session> {
        let Global { output, verbose, timeout, target } = &self.global;
        let project = self.project()?;
        let context = project.context(environment)?;
        let own = target.env.as_deref().map(|own| project.context(own)).transpose()?;
        if own.as_ref() == Some(&context) {
            return self.connect().await;
        }
        let source = Target::of_source(&context, &Contexts::read()?, |name| std::env::var_os(name))?;
        Session::open(source, *output, *verbose, *timeout).await
    }

    pub(super) async fn target(&self) -> anyhow::Result<Target> {
        let target = &self.global.target;
        match &target.env {
            _ if target.local => self.local().await,
            Some(environment) => {
                let project = self.project()?;
                let all = project.environments().into_iter().filter_map(|name| project.context(name).ok());
                target.clone().resolve_context(&project.context(environment)?, &Vec::from_iter(all))
            }
            None => target.clone().resolve(),
        }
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

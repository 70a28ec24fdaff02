//! Takes the files that an app has created in its release along to another release.

use super::context::AgentContext;
use super::executor::ActionExecutor;
use relupd_core::agent::action::Effect;
use relupd_core::chain;
use relupd_core::driver::{DriverError, Method, RollbackStrategy};
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_host::driver::Driver;
use relupd_host::driver::hooks::HookTrigger;

/// Gives the second release the files that the app has created in the first. Returns whether there are any.
pub(crate) async fn carry_over(
    context: &dyn AgentContext,
    driver: &Driver,
    app: &AppName,
    [from, to]: [&ReleaseVersion; 2],
) -> Result<bool, DriverError> {
    let state = context.state().borrow().clone();
    let release = async |version: &ReleaseVersion| {
        let record = state.release(&state.apps.get(app)?.spec.release, version).ok()?;
        Some((version.clone(), context.manifest(&record.id).await?))
    };
    match release(from).await.zip(release(to).await) {
        Some(releases) if from != to => driver.store().await.carry_over(releases.into()).await,
        // Without a manifest, the app's files cannot be told from those of its release.
        Some(_) | None => Ok(false),
    }
}

impl ActionExecutor {
    /// Carries the files over before the switch, so that the app finds them, and after it, for those that the old version
    /// has created in between.
    pub(super) async fn apply_with_files(&self, effect: &Effect) -> Result<(), DriverError> {
        let Some(versions) = switched_versions(effect) else { return self.apply(effect).await };
        let carried = self.carry_before_switch(effect, versions).await;
        // Only an installation can still be refused.
        if matches!(effect, Effect::Install { .. }) {
            carried?;
        }
        let done = self.apply(effect).await;
        if let Err(error) = carry_over(&*self.context, &self.driver, &self.app, versions).await {
            tracing::warn!(app = %self.app, error = chain(&error), "cannot carry over the files that the app has created");
        }
        done
    }

    /// In a stop and start, the new VM must see what the old one writes until it has stopped.
    async fn carry_before_switch(
        &self,
        effect: &Effect,
        versions: [&ReleaseVersion; 2],
    ) -> Result<(), DriverError> {
        let carry = || carry_over(&*self.context, &self.driver, &self.app, versions);
        let has_files = carry().await?;
        let trigger = match effect {
            Effect::Install { trial, .. } if trial.method == Method::Restart => HookTrigger::Restart,
            Effect::RollBack { strategy: RollbackStrategy::Restart, .. } => HookTrigger::Rollback,
            _ => return Ok(()),
        };
        if has_files
            && self.driver.observe().await?.revision().is_some_and(|running| running.version == *versions[0])
        {
            self.driver.steps_for(trigger).await.stop().await?;
            carry().await?;
        }
        Ok(())
    }
}

/// The version that the effect leaves, and the one that it brings.
fn switched_versions(effect: &Effect) -> Option<[&ReleaseVersion; 2]> {
    match effect {
        Effect::Install { transition, .. } | Effect::Commit { transition } => {
            transition.old_version().map(|old| [old, &transition.to.version])
        }
        Effect::RollBack { transition, .. } => {
            transition.old_version().map(|old| [&transition.to.version, old])
        }
        _ => None,
    }
}

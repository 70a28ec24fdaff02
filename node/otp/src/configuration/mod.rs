//! Renders a release's configuration, and tries to start a VM with it.
//!
//! Some configurations are completed at boot (`config/runtime.exs`, `sys.config.src`). A hot upgrade reads only the
//! file and would lose those values, so `relupd render` completes the configuration beforehand, as the app's user and
//! with the app's environment. It writes a file that only that user can read, and the release handler gets a link to
//! it. `relupd render` also updates the files that all versions share (`root/writable`).

pub mod start_files;

use crate::error::{Result, from_link};
use crate::helper::controls_the_vm;
use crate::launcher::erlexec::SCRIPT_VARIABLES;
use crate::launcher::render_line::RenderLine;
use crate::launcher::script::{SITE_FILES, given_as};
use crate::link::LinkError;
use crate::reuse::ReusedJobs;
use crate::root::layout::{Layout, SHIPPED};
use crate::root::release_root::ReleaseRoot;
use crate::root::writable;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::driver::{DriverError, Method};
use relupd_core::ids::ReleaseVersion;
use relupd_core::{Message, chain};
use relupd_host::files::{AtPath as _, PathError, blocking, exists, read_optional};
use relupd_host::launcher::task::HostArgs;
use relupd_host::service::Service;
use relupd_host::service::job::{Job, JobError};
use relupd_host::settings::start::{Environment, HostSnapshot};
use relupd_host::variables::START_VARIABLES;
use relupd_release::fit::has_variables;
use relupd_release::info::provider_init;
use relupd_release::terms::consult_one;
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time limit of `relupd render`. It exceeds its waits for a test boot, and then for the providers without it.
const RENDER_TIMEOUT: Duration = Duration::from_secs(270);

const TRY_AND_KEEP: &[&str] = &["--try", "--keep"];

/// The prefixes of the variables that relupd gives a VM, and withholds from a helper VM.
const SET_BY_RELUPD: [&str; 4] = ["ERL_CRASH_DUMP", "ERL_EPMD_", "RELDIR", "RELUPD_"];

/// The earlier result that may replace an evaluation.
#[derive(Clone, Copy)]
enum Reuse {
    Nothing,
    /// That of this plan's preflight check.
    Checked,
    /// That of the hot upgrade that installed the version.
    Installed,
}

pub(crate) struct Renderer {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) reused: Arc<ReusedJobs>,
    /// Allows one `relupd render` at a time, because each starts with an empty directory for the scripts' output.
    pub(crate) rendering: Mutex<()>,
    /// The job that wrote the latest configuration, without its flags.
    pub(crate) last_rendered: Mutex<Option<Job>>,
}

impl Renderer {
    /// Renders the configuration of each version that completes it at boot. A derived relup leaves the application
    /// environment as it is, so its files may lack the values that no file can hold.
    pub(crate) async fn render_configurations(
        &self,
        what: &'static str,
        [from, to]: [&ReleaseVersion; 2],
        is_derived: bool,
    ) -> Result<()> {
        for version in [from, to] {
            let is_completed = self.is_completed_at_boot(what, version).await?;
            let (layout, of) = (self.root.layout.clone(), version.clone());
            let linked_paths = blocking(what, move || writable::linked_paths(&layout.release(&of))).await?;
            if !is_completed && linked_paths.is_empty() {
                continue;
            }
            let remedy = "fix config/runtime.exs or the app's environment, or upgrade by restart";
            let reuse = if version == from && is_derived && self.is_up_to_date(from).await {
                Reuse::Installed
            } else if linked_paths.is_empty() {
                Reuse::Checked
            } else {
                // The providers may read a shared file, which only now gets this version's content.
                Reuse::Nothing
            };
            let completed = self
                .render(version, reuse, is_derived)
                .await
                .map_err(|reason| DriverError::refused(what, reason, remedy))?;
            if is_completed {
                let (layout, version) = (self.root.layout.clone(), version.clone());
                blocking(what, move || link_configuration(&layout, &version, &completed)).await?;
            }
        }
        Ok(())
    }

    /// Whether the last hot upgrade rendered this version, with the variables that the VM still has. A derived relup can
    /// then roll back to that file, which saves a helper VM.
    pub(crate) async fn is_up_to_date(&self, version: &ReleaseVersion) -> bool {
        let Ok(next) = self.next_start(None).await else { return false };
        *self.last_rendered.lock().await == Some(self.job(version, &[], &next.environment))
    }

    /// Whether the release handler's configuration is a link to a rendered one.
    pub(crate) fn is_rendered(&self, version: &ReleaseVersion) -> bool {
        let config = self.root.layout.release(version).join("sys.config");
        std::fs::read_link(config).is_ok_and(|target| target.is_absolute())
    }

    /// Whether the version completes its configuration at boot. Fails if the VM does not report its variables, because they
    /// may name a configuration file.
    pub(crate) async fn is_completed_at_boot(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<bool> {
        let is_named = async { self.names_site_file().await.map_err(|error| from_link(what, error)) };
        self.needs_completion(what, version, is_named).await
    }

    /// Like [`Self::is_completed_at_boot`], for a check that must also finish if the VM is down or hangs.
    pub(crate) async fn seems_completed_at_boot(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<bool> {
        let is_named = async {
            let answer = self.names_site_file().await;
            Ok(answer.ok_or_debug("cannot query the VM's variables") == Some(true))
        };
        self.needs_completion(what, version, is_named).await
    }

    /// Whether one of the app's variables names a configuration file for the start script.
    async fn names_site_file(&self) -> Result<bool, LinkError> {
        let next = self.next_start(None).await?;
        Ok(SITE_FILES.iter().any(|name| next.environment.contains_key(OsStr::new(name))))
    }

    /// Whether the version's configuration must be completed. `is_named` returns whether one of the app's variables names a
    /// configuration file. It queries the VM, so it is awaited only if the answer matters.
    async fn needs_completion(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
        is_named: impl Future<Output = Result<bool>>,
    ) -> Result<bool> {
        // A link must not outlive the settings that it was rendered with.
        if self.is_rendered(version) {
            return Ok(true);
        }
        let is_named = is_named.await?;
        // The start script then uses a different file than the release handler would.
        let tree = self.root.layout.tree(version);
        if tree.is_standalone(&self.root.layout) && (is_named || tree.root().join("sys.config").exists()) {
            return Ok(true);
        }
        let (layout, version) = (self.root.layout.clone(), version.clone());
        blocking(what, move || {
            let shipped = layout.shipped_config(&version);
            let shipped = read_optional(&shipped).at(&shipped)?.unwrap_or_default();
            let template = layout.release(&version).join("sys.config.src");
            if start_files::completes_configuration(&layout, &version)?
                && (has_variables(&shipped) || exists(&template)?)
            {
                return Ok(true);
            }
            // The `configuration` check reports a file that cannot be parsed.
            Ok(consult_one(&shipped).is_ok_and(|configuration| provider_init(&configuration).is_some()))
        })
        .await
    }

    /// Returns the path of the rendered file, or why there is none.
    async fn render(
        &self,
        version: &ReleaseVersion,
        reuse: Reuse,
        may_lack_keys: bool,
    ) -> Result<PathBuf, Message> {
        let NextStart { environment, removed } =
            self.next_start(None).await.map_err(|error| error.to_string())?;
        let _lock = self.rendering.lock().await;
        let tried = self.reused.output_of(&self.job(version, TRY_AND_KEEP, &environment)).await;
        let is_kept = tried.is_some_and(|output| StartAttempt::read(&output).is_kept);
        let flags: &[&str] = match reuse {
            Reuse::Installed => &["--if-missing"],
            Reuse::Checked if is_kept => &["--reuse"],
            Reuse::Checked | Reuse::Nothing => &[],
        };
        *self.last_rendered.lock().await = None;
        let rendered = self.service.job(self.job(version, flags, &environment), RENDER_TIMEOUT).await;
        let rendered = rendered.map_err(|error| {
            let why = match error {
                JobError::Ended { output, .. } => output.into(),
                error => Message::of(&error),
            };
            naming_removed(why, &removed)
                .context(format!("cannot evaluate the runtime configuration of {version}"))
        })?;
        if !may_lack_keys && let Some(reason) = StartAttempt::read(&rendered).incomplete {
            return Err(Message::from_line(&reason)
                .context(format!("cannot evaluate the runtime configuration of {version}")));
        }
        *self.last_rendered.lock().await = Some(self.job(version, &[], &environment));
        Ok(PathBuf::from(rendered.lines().last().unwrap_or_default()))
    }

    fn job(
        &self,
        version: &ReleaseVersion,
        flags: &[&str],
        environment: &BTreeMap<OsString, OsString>,
    ) -> Job {
        let text = |text: &str| OsString::from(text);
        let mut arguments = vec![
            text("render"),
            text(self.settings.app.as_str()),
            text("--root"),
            self.settings.root.clone().into(),
            text("--run-directory"),
            self.settings.run_directory.clone().into(),
            text("--release"),
            text(version.as_str()),
        ];
        arguments.extend(flags.iter().map(OsString::from));
        Job {
            program: self.settings.relupd.clone(),
            arguments,
            environment: environment.clone().into_iter().collect(),
            user: self.settings.jobs_user(),
            ..Job::default()
        }
    }

    async fn next_start(&self, changes: Option<&NewVariables>) -> Result<NextStart, LinkError> {
        let mut environment = self.vm.process_environment().await?;
        let given =
            SITE_FILES.map(|name| Some((name.into(), environment.remove(OsStr::new(&given_as(name)))?)));
        let own = environment.remove(OsStr::new(SCRIPT_VARIABLES)).unwrap_or_default();
        for name in own.as_bytes().split(|byte| *byte == b' ') {
            environment.remove(OsStr::from_bytes(name));
        }
        environment.extend(given.into_iter().flatten());
        if let Some(NewVariables { unset, set, .. }) = changes {
            environment.retain(|name, _| !unset.iter().any(|old| name == old.as_str()));
            environment.extend(set.iter().map(|(name, value)| (name.into(), value.into())));
        }
        let names = environment.keys().filter(|name| controls_the_vm(name)).filter_map(|name| name.to_str());
        let is_from_app = |name: &&str| !SET_BY_RELUPD.iter().any(|own| name.starts_with(own));
        let removed = names.filter(is_from_app).map(str::to_owned).collect();
        environment
            .retain(|name, _| !controls_the_vm(name) && !START_VARIABLES.iter().any(|own| name == *own));
        environment.insert("RELEASE_NAME".into(), self.settings.release.as_str().into());
        Ok(NextStart { environment, removed })
    }

    /// Test-starts a version. The configuration may hold secrets, so it is kept only for the method that installs it.
    pub(crate) async fn try_start(&self, version: &ReleaseVersion, method: Method) -> StartAttempt {
        self.try_start_with(version, method, None).await
    }

    pub(crate) async fn try_start_with(
        &self,
        version: &ReleaseVersion,
        method: Method,
        changes: Option<&NewVariables>,
    ) -> StartAttempt {
        let flags = if method == Method::Hot { TRY_AND_KEEP } else { &["--try"] };
        let NextStart { environment, removed } = match self.next_start(changes).await {
            Ok(next) => next,
            Err(error) => return StartAttempt::unknown(error.to_string()),
        };
        let mut job = self.job(version, flags, &environment);
        if let Some(host) = changes.and_then(|changes| changes.of_host) {
            job.arguments.extend(HostArgs::of(host));
            job.reads_variables = true;
        }
        let _lock = self.rendering.lock().await;
        let has_passed = |output: &str| StartAttempt::read(output).has_passed();
        let attempt = match self.reused.run(&*self.service, job, RENDER_TIMEOUT, has_passed).await {
            Ok(output) => StartAttempt::read(&output),
            Err(JobError::Ended { status, output }) => {
                // Output of the release's scripts may come before relupd's own message.
                let own = output.rsplit_once("relupd: ").map(|(_, own)| own.to_owned());
                let reason = own.unwrap_or_else(|| format!("its start script did not start a VM ({status})"));
                StartAttempt { starts: StartOutcome::Fails(reason.clone()), ..StartAttempt::unknown(reason) }
            }
            Err(error) => return StartAttempt::unknown(chain(&error)),
        };
        attempt.without(&removed)
    }
}

/// How new settings change the running VM's variables.
pub(crate) struct NewVariables {
    pub(crate) unset: Vec<String>,
    pub(crate) set: Environment,
    /// The host variables to add, if only the app's user can read them.
    pub(crate) of_host: Option<HostSnapshot>,
}

/// The environment of the app's next start: the running VM's, without the variables that its start script set.
struct NextStart {
    environment: BTreeMap<OsString, OsString>,
    /// The app's variables that only a real start gets.
    removed: Vec<String>,
}

/// Adds the removed variables to a failure. A file that works at boot can fail in a helper VM for lack of them.
fn naming_removed(mut failure: Message, removed: &[String]) -> Message {
    if !removed.is_empty() {
        failure.text +=
            &format!(" (relupd ran it without {}, which only a real start gets)", removed.join(", "));
    }
    failure
}

/// Links the release handler's configuration to the rendered one. A release in the shared layout has its shipped configuration at
/// that path, so a copy is kept next to the link.
fn link_configuration(layout: &Layout, version: &ReleaseVersion, completed: &Path) -> Result<(), PathError> {
    let release = layout.release(version);
    let (path, kept) = (release.join("sys.config"), release.join(SHIPPED));
    if !layout.tree(version).is_standalone(layout)
        && !exists(&kept)?
        && let Some(shipped) = read_optional(&path).at(&path)?
    {
        durable::replace(&kept, &shipped, 0o644).at(&kept)?;
    }
    durable::link(&path, completed).at(&path)
}

/// The result of test-starting a version next to the running one, without starting the app itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StartAttempt {
    /// Why the configuration cannot be rendered to a file in the running VM's environment.
    pub(crate) incomplete: Option<String>,
    /// The providers succeeded, but returned a value that no file can hold.
    is_unstorable: bool,
    /// A file was rendered, if only without such values.
    pub(crate) is_kept: bool,
    pub(crate) starts: StartOutcome,
    /// The start script tried to evaluate something, which was skipped.
    pub(crate) has_skipped_call: bool,
    /// The app's variables that the attempt ran without.
    pub(crate) withheld: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartOutcome {
    Starts,
    Fails(String),
    /// No start could be attempted.
    Unknown,
}

impl StartAttempt {
    pub(crate) fn unknown(reason: String) -> Self {
        Self {
            incomplete: Some(reason),
            is_unstorable: false,
            is_kept: false,
            has_skipped_call: false,
            starts: StartOutcome::Unknown,
            withheld: Vec::new(),
        }
    }

    /// Whether the attempt passed. A value that no file can hold rules out a relup from appups, but nobody has to fix it.
    fn has_passed(&self) -> bool {
        (self.incomplete.is_none() || self.is_unstorable) && !matches!(self.starts, StartOutcome::Fails(_))
    }

    /// Adds the variables that the attempt ran without to its failures.
    fn without(self, removed: &[String]) -> Self {
        let named = |reason: String| {
            if removed.is_empty() {
                reason
            } else {
                naming_removed(Message::from_line(&reason), removed).line()
            }
        };
        let starts = match self.starts {
            StartOutcome::Fails(reason) => StartOutcome::Fails(named(reason)),
            other => other,
        };
        let incomplete = if self.is_unstorable { self.incomplete } else { self.incomplete.map(named) };
        Self { incomplete, starts, withheld: removed.to_vec(), ..self }
    }

    /// Why the configuration providers failed. The VM has started by then, so the test boot still succeeds.
    pub(crate) fn provider_failure(&self) -> Option<&str> {
        if self.starts != StartOutcome::Starts || self.is_unstorable {
            return None;
        }
        self.incomplete.as_deref()
    }

    /// Parses the output of `relupd render --try`.
    fn read(output: &str) -> Self {
        let mut attempt = Self {
            incomplete: None,
            is_unstorable: false,
            is_kept: false,
            has_skipped_call: false,
            starts: StartOutcome::Unknown,
            withheld: Vec::new(),
        };
        // The first reason of each kind counts, and a failed start outweighs a successful one.
        for reported in output.lines().rev().filter_map(RenderLine::parse) {
            match reported {
                RenderLine::OnlyAtBoot(reason) => attempt.incomplete = Some(reason),
                RenderLine::NotStorable => attempt.is_unstorable = true,
                RenderLine::Kept => attempt.is_kept = true,
                RenderLine::SkippedCall => attempt.has_skipped_call = true,
                RenderLine::Starts if attempt.starts != StartOutcome::Unknown => {}
                RenderLine::Starts => attempt.starts = StartOutcome::Starts,
                RenderLine::DoesNotStart(reason) => attempt.starts = StartOutcome::Fails(reason),
            }
        }
        attempt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_separated_from_script_output() {
        let read = StartAttempt::read;
        assert_eq!(
            read("Exec: x\nthe VM starts\n"),
            StartAttempt {
                withheld: Vec::new(),
                incomplete: None,
                is_unstorable: false,
                is_kept: false,
                has_skipped_call: false,
                starts: StartOutcome::Starts
            }
        );
        let both = read("only at boot: a fun\nmore\nthe VM does not start: a flag\n");
        let expected = StartAttempt {
            withheld: Vec::new(),
            incomplete: Some("a fun".to_owned()),
            is_unstorable: false,
            is_kept: false,
            has_skipped_call: false,
            starts: StartOutcome::Fails("a flag".to_owned()),
        };
        assert_eq!(both, expected);
        assert_eq!(
            read(""),
            StartAttempt {
                incomplete: None,
                is_unstorable: false,
                is_kept: false,
                has_skipped_call: false,
                starts: StartOutcome::Unknown,
                withheld: Vec::new()
            }
        );
    }

    #[test]
    fn a_skipped_call_is_reported_and_fails_nothing() {
        let attempt = StartAttempt::read(&format!("{}\n{}\n", RenderLine::SkippedCall, RenderLine::Starts));
        assert!(attempt.has_skipped_call && attempt.has_passed());
    }

    #[test]
    fn a_failure_names_the_variables_that_relupd_removed() {
        let output = format!("{}\n{}\n", RenderLine::OnlyAtBoot("an error".to_owned()), RenderLine::Starts);
        assert_eq!(StartAttempt::read(&output).without(&[]).provider_failure(), Some("an error"));
        assert_eq!(
            StartAttempt::read(&output).without(&["LD_PRELOAD".to_owned()]).provider_failure(),
            Some("an error (relupd ran it without LD_PRELOAD, which only a real start gets)")
        );
    }

    #[test]
    fn a_value_that_no_file_can_hold_is_no_failure_of_a_provider() {
        let output = format!("{}\n{}\n", RenderLine::OnlyAtBoot("a reason".to_owned()), RenderLine::Starts);
        assert_eq!(StartAttempt::read(&output).provider_failure(), Some("a reason"));
        assert_eq!(
            StartAttempt::read(&format!("{output}{}", RenderLine::NotStorable)).provider_failure(),
            None
        );
        assert_eq!(StartAttempt::unknown("no VM".to_owned()).provider_failure(), None);
    }
}

//! `node-name`, `data-files` and `adopted-variables`: the next VM keeps the running VM's data and variables.

use super::WHAT;
use crate::audit::data_files::{self, DataFile, DataKind};
use crate::driver::ErlangDriver;
use crate::launcher::identity::{Identity, node_name};
use crate::launcher::rehearsal::ScriptArgs;
use crate::layout::Layout;
use data_files::data_files;
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, DriverError};
use relupd_core::ids::ReleaseVersion;
use relupd_core::slots::Slot;
use relupd_host::driver::backend::NextStart;
use relupd_host::driver::checks::{check, failed};
use relupd_host::driver::start::foreign_vm;
use relupd_host::files::blocking;
use relupd_host::launcher::task::HostArgs;
use relupd_host::redact::fingerprint;
use relupd_host::service::job::Job;
use relupd_host::service::slots::SLOT_VARIABLE;
use relupd_host::service::{ServiceState, process};
use relupd_host::settings::start::Environment;
use relupd_host::variables::is_ordinary;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KEEPS_VARIABLES: &str = "P23 the adopted VM keeps its variables";

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of files in a reason.
const LISTED: usize = 3;

/// Longer reasons are truncated, so a long list of variables is split across several.
const MAX_LEN: usize = 350;

/// The release files that can set the VM's node name.
const NAMING_FILES: [&str; 3] = ["vm.args", "vm.args.src", "env.sh"];

impl ErlangDriver {
    pub(crate) async fn check_data(&self, next: &NextStart<'_>) -> Result<Vec<Check>, DriverError> {
        let Some(from) = next.transition.old_version() else { return Ok(Vec::new()) };
        let state = self.service.state(self.instance()).await?;
        let foreign = foreign_vm(self.layout.root(), &state).await?;
        let pid = match state {
            ServiceState::Running { pid, .. } => Some(pid),
            ServiceState::Stopped => foreign.as_ref().map(|found| found.identity.pid),
        };
        let (layout, versions) = (self.layout.clone(), [from.clone(), next.transition.to.version.clone()]);
        // A start script may have side effects, so run it only if its result can differ.
        let may_differ = next.transition.changes_settings()
            || foreign.is_some()
            || blocking(WHAT, move || Ok(name_may_differ(&layout, &versions))).await?;
        let files = match pid.filter(|_| may_differ || next.may_overlap) {
            Some(pid) => self.data_files(pid).await,
            None => Ok(Vec::new()),
        };
        let mut checks = Vec::new();
        if next.may_overlap {
            checks.push(check(
                Check::SHARES_NO_FILES,
                files.as_deref().map_or_else(|why| unknown(why), shared_files),
            ));
        }
        if !may_differ {
            return Ok(checks);
        }
        let identity = match self.identify(next).await {
            Ok(identity) => identity,
            Err(why) => return Ok([checks, vec![check(Check::KEEPS_NAME, unknown(&why))]].concat()),
        };
        let files = files.unwrap_or_default();
        let name = kept_name(pid.map(|pid| node_name(&process::arguments(pid))), &files, &identity);
        // An adopted unit keeps its own working directory.
        let left = pid
            .filter(|_| state == ServiceState::Stopped)
            .and_then(|pid| left_behind(pid, &files, &self.settings.home));
        checks.push(check(Check::KEEPS_NAME, left.unwrap_or(name)));
        if let Some(found) = foreign {
            let results = found
                .environment()
                .map_or_else(|why| vec![unknown(&why.to_string())], |had| kept_variables(&had, &identity));
            checks.extend(results.into_iter().map(|result| check(KEEPS_VARIABLES, result)));
        }
        Ok(checks)
    }

    /// The daemon can inspect only its own user's processes. Others are inspected as the app's user.
    async fn data_files(&self, pid: u32) -> Result<Vec<DataFile>, String> {
        match blocking(WHAT, move || Ok(data_files(pid))).await {
            Ok(Ok(files)) => Ok(files),
            Ok(Err(_)) | Err(_) => {
                self.app_vm().inspect(pid).await.map(|facts| facts.data_files).map_err(|error| chain(&error))
            }
        }
    }

    async fn identify(&self, next: &NextStart<'_>) -> Result<Identity, String> {
        let job = self.identify_job(next).await.map_err(|error| chain(&error))?;
        let _lock = self.rendering.lock().await;
        let output = self
            .service
            .job(job, SCRIPT_TIMEOUT)
            .await
            .map_err(|error| format!("the start script failed: {error}"))?;
        Identity::read(&output).ok_or_else(|| "the start script did not start a VM".to_owned())
    }

    /// The other slot has a different node name by design, so the next start is tried in the current slot.
    async fn identify_job(&self, next: &NextStart<'_>) -> Result<Job, DriverError> {
        let (mut environment, mut of_host) = (self.settings.environment.clone(), Vec::<OsString>::new());
        if let Some(settings) = &next.settings {
            environment =
                settings.encoded_environment().into_iter().chain(settings.secrets.clone()).collect();
            environment.extend(self.service.own_variables().await?);
            match self.start_settings.host_variables(settings.host).await? {
                Some(variables) => environment.extend(variables),
                None => of_host.extend(HostArgs::of(settings.host)),
            }
        }
        let network = next.settings.as_ref().map(|settings| settings.network.clone()).unwrap_or_default();
        if let Some(listening) = network.listening.filter(|_| self.link.slot() == Slot::B) {
            environment
                .extend(listening.of_b.into_iter().chain([(SLOT_VARIABLE.to_owned(), Slot::B.to_string())]));
        }
        if network.distribution.has_tls() {
            // Waits for a peer list that has not arrived yet.
            self.check_peer_list().await;
        }
        let script = ScriptArgs {
            app: self.settings.app.clone(),
            root: self.settings.root.clone(),
            run_directory: self.settings.run_directory.clone(),
            release: next.transition.to.version.clone(),
            home: self.settings.home.clone(),
        };
        Ok(Job {
            program: self.settings.relupd.clone(),
            reads_variables: !of_host.is_empty(),
            arguments: ["identify".into()].into_iter().chain(script.words()).chain(of_host).collect(),
            environment: environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            user: self.jobs_user(),
            ..Job::default()
        })
    }
}

fn name_may_differ(layout: &Layout, versions: &[ReleaseVersion; 2]) -> bool {
    let [from, to] = versions.each_ref().map(|version| {
        let tree = layout.tree(version);
        (tree.is_whole(layout), NAMING_FILES.map(|name| std::fs::read(tree.release(version).join(name)).ok()))
    });
    from != to
}

fn unknown(why: &str) -> CheckResult {
    CheckResult::Warning { reason: format!("cannot be checked: {why}") }
}

fn listed(files: &[DataFile], kind: DataKind) -> Option<String> {
    let paths: Vec<_> =
        files.iter().filter(|file| file.kind == kind).map(|file| file.path.to_string_lossy()).collect();
    let more =
        if paths.len() > LISTED { format!(" and {} more", paths.len() - LISTED) } else { String::new() };
    (!paths.is_empty()).then(|| paths[..paths.len().min(LISTED)].join(", ") + &more)
}

/// `data-files`.
fn shared_files(files: &[DataFile]) -> CheckResult {
    let remedy =
        "set `restart = \"stop\"`, or `data-files = \"warn\"` in [upgrade.checks] if that data is disposable";
    if let Some(directories) = listed(files, DataKind::Mnesia) {
        return failed(
            format!("Mnesia stores its data in {directories}, which a second VM cannot share"),
            remedy,
        );
    }
    if let Some(tables) = listed(files, DataKind::Dets) {
        return failed(format!("DETS has {tables} open; writes from a second VM would lose data"), remedy);
    }
    let warning =
        |paths| CheckResult::Warning { reason: format!("both VMs will have {paths} open for writing") };
    listed(files, DataKind::Other).map_or(CheckResult::Passed, warning)
}

/// `node-name`. `running` is `None` if the app is down; the name then comes from the schemas in its working directory.
fn kept_name(running: Option<String>, files: &[DataFile], next: &Identity) -> CheckResult {
    let on_disk = next.schemas.first().filter(|_| !next.schemas.contains(&next.name));
    let Some(name) = running.or_else(|| on_disk.cloned()).filter(|name| *name != next.name) else {
        return CheckResult::Passed;
    };
    let change = format!("the node name changes from {name} to {}", next.name);
    match listed(files, DataKind::Mnesia)
        .or_else(|| next.schemas.contains(&name).then(|| format!("Mnesia.{name}")))
    {
        Some(directory) => failed(
            format!(
                "{change}, so Mnesia would start without its data: the schema in {directory} belongs to the old name"
            ),
            "keep the old name (with TLS, set `name` in [distribution]), or migrate the data and set `node-name = \"warn\"` in [upgrade.checks]",
        ),
        None => CheckResult::Warning { reason: format!("{change}; other nodes may rely on the old name") },
    }
}

/// Mnesia's default directory is inside the working directory, which relupd may change.
fn left_behind(pid: u32, files: &[DataFile], home: &Path) -> Option<CheckResult> {
    let here = PathBuf::from(format!("/proc/{pid}/cwd")).read_link().ok()?;
    let is_default = |file: &&DataFile| file.kind == DataKind::Mnesia && file.path.parent() == Some(&here);
    let directory =
        &files.iter().find(is_default).filter(|_| home.canonicalize().is_ok_and(|home| home != here))?.path;
    Some(failed(
        format!("the app will run in {}, so Mnesia would not find {}", home.display(), directory.display()),
        "stop the app and move the Mnesia directory there, or set Mnesia's `dir` and set `node-name = \"warn\"` in [upgrade.checks]",
    ))
}

/// `adopted-variables`. Reports only names, because the values may be secrets.
fn kept_variables(had: &Environment, next: &Identity) -> Vec<CheckResult> {
    let own = had.iter().filter(|(name, _)| !is_ordinary(name));
    let changed = own.filter(|(name, value)| next.variables.get(*name) != Some(&fingerprint(name, value)));
    let (changed, dropped): (Vec<&str>, Vec<&str>) =
        changed.map(|(name, _)| name.as_str()).partition(|name| next.variables.contains_key(*name));
    let added = next
        .variables
        .keys()
        .filter(|name| !is_ordinary(name) && !had.contains_key(*name))
        .map(String::as_str)
        .collect();
    let mut reasons: Vec<String> = Vec::new();
    for (what, names) in [("dropped", dropped), ("changed", changed), ("added", added)] {
        for name in names {
            match reasons
                .last_mut()
                .filter(|last| last.starts_with(what) && last.len() + name.len() < MAX_LEN)
            {
                Some(last) => last.extend([", ", name]),
                None => reasons.push(format!("{what}: {name}")),
            }
        }
    }
    if reasons.is_empty() {
        return vec![CheckResult::Passed];
    }
    reasons.into_iter().map(|reason| CheckResult::Warning { reason }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(result: &CheckResult) -> &'static str {
        match result {
            CheckResult::Passed => "passed",
            CheckResult::Warning { .. } => "warning",
            CheckResult::NotHot { .. } | CheckResult::Failed { .. } => "refused",
        }
    }

    #[test]
    fn a_new_name_is_a_warning_unless_it_orphans_a_schema() {
        let open = [DataFile { path: "/srv/db".into(), kind: DataKind::Mnesia }];
        for (running, files, schemas, expected) in [
            (Some("new@h"), &open[..], &["new@h"][..], "passed"),
            (Some("old@h"), &[], &[], "warning"),
            (Some("old@h"), &open, &[], "refused"),
            (Some("old@h"), &[], &["old@h"], "refused"),
            (None, &[], &["old@h"], "refused"),
            (None, &[], &["old@h", "new@h"], "passed"),
            (None, &[], &[], "passed"),
        ] {
            let next = Identity {
                name: "new@h".to_owned(),
                variables: [].into(),
                schemas: schemas.iter().map(ToString::to_string).collect(),
            };
            assert_eq!(
                outcome(&kept_name(running.map(str::to_owned), files, &next)),
                expected,
                "{running:?} {schemas:?}"
            );
        }
    }
}

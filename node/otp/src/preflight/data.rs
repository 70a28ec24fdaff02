//! `P17`, `P20` and `P23`: whether the next VM finds the data and the variables that the running one has.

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

/// How many files a reason names.
const NAMED: usize = 3;

/// Longer reasons are cut, so a long list of variables takes several.
const REASON: usize = 350;

/// The files of a release that can name its VM.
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
        // A start script may do more than start a VM, so it runs only if its result can differ.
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

    /// The daemon may look at a process of its own user. For others it needs the app's.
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
        let said = self
            .service
            .job(job, SCRIPT_TIMEOUT)
            .await
            .map_err(|error| format!("its start script failed: {error}"))?;
        Identity::read(&said).ok_or_else(|| "its start script starts no VM".to_owned())
    }

    /// The other life has another name by design, so the next start is tried as the current one.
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
            // It waits for a roster that is on its way.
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
    CheckResult::Warning { reason: format!("not known: {why}") }
}

fn listed(files: &[DataFile], kind: DataKind) -> Option<String> {
    let paths: Vec<_> =
        files.iter().filter(|file| file.kind == kind).map(|file| file.path.to_string_lossy()).collect();
    let more = if paths.len() > NAMED { format!(" and {} more", paths.len() - NAMED) } else { String::new() };
    (!paths.is_empty()).then(|| paths[..paths.len().min(NAMED)].join(", ") + &more)
}

/// PURE. `P20`.
fn shared_files(files: &[DataFile]) -> CheckResult {
    let remedy =
        "set `restart = \"stop\"`; if the app can do without that data: `P20 = \"warn\"` in [upgrade.checks]";
    if let Some(directories) = listed(files, DataKind::Mnesia) {
        return failed(
            format!("Mnesia keeps its data in {directories}, which a second VM cannot share"),
            remedy,
        );
    }
    if let Some(tables) = listed(files, DataKind::Dets) {
        return failed(format!("DETS has {tables} open, and loses rows if a second VM writes there"), remedy);
    }
    let warning = |paths| CheckResult::Warning {
        reason: format!("the VM has {paths} open for writing, and a second VM will open it, too"),
    };
    listed(files, DataKind::Other).map_or(CheckResult::Passed, warning)
}

/// PURE. `P17`. `running` is `None` if the app is down; then only the schemas in its working directory tell its name.
fn kept_name(running: Option<String>, files: &[DataFile], next: &Identity) -> CheckResult {
    let on_disk = next.schemas.first().filter(|_| !next.schemas.contains(&next.name));
    let Some(name) = running.or_else(|| on_disk.cloned()).filter(|name| *name != next.name) else {
        return CheckResult::Passed;
    };
    let change = format!("{name} becomes {}", next.name);
    match listed(files, DataKind::Mnesia)
        .or_else(|| next.schemas.contains(&name).then(|| format!("Mnesia.{name}")))
    {
        Some(directory) => failed(
            format!(
                "{change}, and Mnesia would start without its data: the schema in {directory} belongs to the old name"
            ),
            "keep the name, under TLS with `name` in [distribution]; or migrate the data, and set `P17 = \"warn\"` in [upgrade.checks]",
        ),
        None => CheckResult::Warning { reason: format!("{change}; other nodes may rely on the name") },
    }
}

/// Mnesia's default directory lies in the working directory, which relupd may change.
fn left_behind(pid: u32, files: &[DataFile], home: &Path) -> Option<CheckResult> {
    let here = PathBuf::from(format!("/proc/{pid}/cwd")).read_link().ok()?;
    let is_default = |file: &&DataFile| file.kind == DataKind::Mnesia && file.path.parent() == Some(&here);
    let directory =
        &files.iter().find(is_default).filter(|_| home.canonicalize().is_ok_and(|home| home != here))?.path;
    Some(failed(
        format!("the app will run in {}, and Mnesia would not find {}", home.display(), directory.display()),
        "stop the app and move that directory there; or set Mnesia's `dir`, and `P17 = \"warn\"` in [upgrade.checks]",
    ))
}

/// PURE. `P23`. Names only, because the values may be secrets.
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
            match reasons.last_mut().filter(|last| last.starts_with(what) && last.len() + name.len() < REASON)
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

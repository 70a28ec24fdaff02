//! `node-name`, `data-files` and `adopted-variables`: the next VM keeps the running VM's data and variables.

use super::WHAT;
use super::files::check_peer_list;
use super::skipped_call::check_skipped_call;
use crate::audit::list_paths;
use crate::configuration::Renderer;
use crate::error::Result;
use crate::launcher::holdings::Holdings;
use crate::launcher::identity::{Identity, node_name};
use crate::launcher::rehearsal::ScriptArgs;
use crate::launcher::render_line::RenderLine;
use crate::queries::app_vm::AppVm;
use crate::root::layout::Layout;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::frozen_text::DROPPED_VARIABLES;
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_core::slots::Slot;
use relupd_core::spec::DistributionMode;
use relupd_core::storage::{DataFile, DataKind};
use relupd_core::{chain, message};
use relupd_host::driver::backend::NextStart;
use relupd_host::driver::checks::{check, failed};
use relupd_host::driver::start::foreign_vm;
use relupd_host::files::{blocking, read_optional};
use relupd_host::launcher::task::HostArgs;
use relupd_host::service::foreign::ForeignProcess;
use relupd_host::service::job::Job;
use relupd_host::service::slots::SLOT_VARIABLE;
use relupd_host::service::{Service, ServiceState, process, user};
use relupd_host::settings::app::AppSettings;
use relupd_host::variables::is_ordinary;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Both are long, because a busy host must not turn a check off.
pub(super) const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

/// Longer reasons are truncated, so a long list of variables is split across several.
const MAX_LEN: usize = 350;

/// The release files that can set the VM's node name.
const NAMING_FILES: [&str; 3] = ["vm.args", "vm.args.src", "env.sh"];

pub struct DataChecks {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) start_settings: Arc<AppSettings>,
    pub(crate) app_vm: AppVm,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) renderer: Arc<Renderer>,
}

impl DataChecks {
    pub(crate) async fn run(&self, next: &NextStart<'_>) -> Result<Vec<Check>> {
        let Some(from) = next.transition.old_version() else { return Ok(Vec::new()) };
        let state = self.service.state(self.settings.app.as_str()).await?;
        let foreign = foreign_vm(self.root.layout.root(), &state).await?;
        let pid = match state {
            ServiceState::Running { pid, .. } => Some(pid),
            ServiceState::Stopped => foreign.as_ref().map(|found| found.identity.pid),
        };
        let (layout, versions) =
            (self.root.layout.clone(), [from.clone(), next.transition.to.version.clone()]);
        // A start script may have side effects, so run it only if its result can differ.
        let may_differ = next.transition.changes_settings()
            || foreign.is_some()
            || blocking(WHAT, move || Ok(name_may_differ(&layout, &versions))).await?;
        let held = match pid {
            Some(pid) if may_differ || next.may_overlap => self.holdings(pid).await,
            Some(_) | None => Ok(Holdings::default()),
        };
        let files = held.as_ref().map(|held| &held.data_files[..]).map_err(String::as_str);
        let mut checks = Vec::new();
        if next.may_overlap {
            checks.push(check(CheckName::SHARES_NO_FILES, shared_files(files)));
        }
        if !may_differ {
            return Ok(checks);
        }
        let (identity, has_skipped_call) = match self.identify(next).await {
            Ok(identified) => identified,
            Err(why) => return Ok([checks, vec![check(CheckName::KEEPS_NAME, unknown(&why))]].concat()),
        };
        checks.extend(has_skipped_call.then(|| check_skipped_call(next.transition)));
        // A VM that has just exited has no arguments.
        let name = match pid.map_or(Ok(None), process::arguments) {
            Ok(arguments) => kept_name(arguments.map(|words| node_name(&words)), files, &identity),
            Err(error) => unknown(&format!("cannot read the VM's command line: {error}")),
        };
        // An adopted unit keeps its own working directory.
        let left = match &held {
            Ok(held) if state == ServiceState::Stopped => left_behind(held, &self.settings.home),
            Ok(_) | Err(_) => None,
        };
        checks.push(check(CheckName::KEEPS_NAME, left.unwrap_or(name)));
        if let Some(found) = foreign {
            let results = match &held {
                Ok(held) => kept_variables(&held.variables, &identity),
                Err(_) => vec![unreadable(&found)],
            };
            checks.extend(results.into_iter().map(|result| check(CheckName::KEEPS_VARIABLES, result)));
        }
        Ok(checks)
    }

    /// The node name that the next VM would have.
    pub async fn node_name(&self, next: &NextStart<'_>) -> Result<String, String> {
        Ok(self.identify(next).await?.0.name)
    }

    async fn holdings(&self, pid: u32) -> Result<Holdings, String> {
        match self.app_vm.holdings(pid).await {
            Ok(held) => Ok(held),
            // A VM that has exited in the meantime holds nothing.
            Err(_) if matches!(process::arguments(pid), Ok(None)) => Ok(Holdings::default()),
            Err(error) => Err(chain(&error)),
        }
    }

    /// Also returns whether a nested call of the start script was skipped.
    async fn identify(&self, next: &NextStart<'_>) -> Result<(Identity, bool), String> {
        let job = self.identify_job(next).await.map_err(|error| chain(&error))?;
        let _lock = self.renderer.rendering.lock().await;
        let output = self.service.job(job, SCRIPT_TIMEOUT).await;
        let output = output.map_err(|error| format!("the start script failed: {}", chain(&error)))?;
        let identity =
            Identity::read(&output).ok_or_else(|| "the start script did not start a VM".to_owned())?;
        let identity = match &next.node_name {
            Some(name) => Identity { name: self.vm.link.slot().node_name(name), ..identity },
            None => identity,
        };
        Ok((identity, output.lines().any(|line| RenderLine::parse(line) == Some(RenderLine::SkippedCall))))
    }

    /// The other slot has a different node name by design, so the next start is tried in the current slot.
    async fn identify_job(&self, next: &NextStart<'_>) -> Result<Job> {
        let (mut environment, mut of_host) = (self.settings.environment.clone(), Vec::<OsString>::new());
        let mut network = next.settings.as_ref().map(|settings| settings.network.clone()).unwrap_or_default();
        if next.node_name.is_some() {
            // With TLS, the script would read the name from a peer list that may not exist yet.
            network.distribution = DistributionMode::Off;
        }
        if let Some(settings) = &next.settings {
            environment = network.encode_into(settings.environment.clone());
            environment.extend(settings.secrets.clone());
            environment.extend(self.service.own_variables().await?);
            match self.start_settings.host_variables(settings.host).await? {
                Some(variables) => environment.extend(variables),
                None => of_host.extend(HostArgs::of(settings.host)),
            }
        }
        if let Some(listening) = network.listening
            && self.vm.link.slot() == Slot::B
        {
            environment
                .extend(listening.of_b.into_iter().chain([(SLOT_VARIABLE.to_owned(), Slot::B.to_string())]));
        }
        if network.distribution.has_tls() {
            // Waits for a peer list that has not arrived yet.
            check_peer_list(&self.root).await;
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
            user: self.settings.jobs_user(),
            ..Job::default()
        })
    }
}

fn name_may_differ(layout: &Layout, [from, to]: &[ReleaseVersion; 2]) -> bool {
    let is_standalone = |version: &ReleaseVersion| layout.tree(version).is_standalone(layout);
    let read = |version: &ReleaseVersion, name: &str| {
        read_optional(&layout.tree(version).release(version).join(name))
    };
    // Files that cannot be read may differ.
    let is_same = |name: &str| matches!((read(from, name), read(to, name)), (Ok(old), Ok(new)) if old == new);
    is_standalone(from) != is_standalone(to) || !NAMING_FILES.into_iter().all(is_same)
}

fn unknown(why: &str) -> CheckResult {
    CheckResult::Warning { reason: format!("cannot be checked: {why}") }
}

/// Only root can read a process that runs as neither the daemon's user nor the app's.
fn unreadable(found: &ForeignProcess) -> CheckResult {
    let (pid, owner) = (found.identity.pid, user::name_of(found.uid));
    unknown(&message!(
        "relupd may not read the variables and files of process {pid}, which runs as {owner}";
        hint: "as root on this node, compare `cut -z -d= -f1 /proc/{pid}/environ | xargs -0` with the spec, \
         and look for data in `ls -l /proc/{pid}/fd`"
    ).line())
}

fn listed(files: &[DataFile], kind: DataKind) -> Option<String> {
    list_paths(files.iter().filter(|file| file.kind == kind).map(|file| &file.path))
}

/// The VM's data files, or why they are unknown. The checks then refuse, because the loss of data cannot be undone.
type OpenFiles<'a> = Result<&'a [DataFile], &'a str>;

/// `data-files`.
fn shared_files(files: OpenFiles<'_>) -> CheckResult {
    let remedy =
        "set `restart = \"stop\"`, or `data-files = \"warn\"` in [upgrade.checks] if that data is disposable";
    let files = match files {
        Ok(files) => files,
        Err(why) => return failed(format!("cannot tell whether the VM has data files open: {why}"), remedy),
    };
    if let Some(directories) = listed(files, DataKind::Mnesia) {
        return failed(
            format!("Mnesia stores its data in {directories}, which a second VM cannot share"),
            remedy,
        );
    }
    if let Some(tables) = listed(files, DataKind::Dets) {
        return failed(format!("DETS has {tables} open; writes from a second VM would lose data"), remedy);
    }
    files.first().map_or(CheckResult::Passed, |file| {
        failed(format!("the app keeps data in {file}, which a second VM cannot share"), remedy)
    })
}

/// `node-name`. `running` is `None` if the app is down; the name then comes from the schemas in its working directory.
fn kept_name(running: Option<String>, files: OpenFiles<'_>, next: &Identity) -> CheckResult {
    if running.is_none()
        && let Some(why) = &next.search_failure
    {
        return unknown(why);
    }
    let on_disk = if next.schemas.contains(&next.name) { None } else { next.schemas.first() };
    let Some(name) = running.or_else(|| on_disk.cloned()).filter(|name| *name != next.name) else {
        return CheckResult::Passed;
    };
    let change = format!("the node name changes from {name} to {}", next.name);
    let remedy = "keep the old name (with TLS, set `name` in [distribution]), or migrate any data and set `node-name = \"warn\"` in [upgrade.checks]";
    if let Some(directory) = listed(files.unwrap_or_default(), DataKind::Raft) {
        return failed(format!("{change}, but Ra's data in {directory} belongs to the old name"), remedy);
    }
    let directory = listed(files.unwrap_or_default(), DataKind::Mnesia)
        .or_else(|| next.schemas.contains(&name).then(|| format!("Mnesia.{name}")));
    match (directory, files) {
        (Some(directory), _) => failed(
            format!(
                "{change}, so Mnesia would start without its data: the schema in {directory} belongs to the old name"
            ),
            remedy,
        ),
        (None, Err(why)) => {
            failed(format!("{change}, and relupd cannot tell whether the VM uses Mnesia: {why}"), remedy)
        }
        (None, Ok(_)) => {
            CheckResult::Warning { reason: format!("{change}; other nodes may rely on the old name") }
        }
    }
}

/// Mnesia's default directory is inside the working directory, which relupd may change.
fn left_behind(Holdings { data_files, directory: here, .. }: &Holdings, home: &Path) -> Option<CheckResult> {
    let is_default = |file: &&DataFile| file.kind == DataKind::Mnesia && file.path.parent() == Some(here);
    // systemd creates the state directory when it first starts one of the app's units.
    let home = home.canonicalize().unwrap_or_else(|_| home.to_owned());
    if home == *here {
        return None;
    }
    let directory = &data_files.iter().find(is_default)?.path;
    Some(failed(
        format!("the app will run in {}, so Mnesia would not find {}", home.display(), directory.display()),
        "stop the app and move the Mnesia directory there, or set Mnesia's `dir` and set `node-name = \"warn\"` in [upgrade.checks]",
    ))
}

/// `adopted-variables`. Reports only names, because the values may be secrets.
fn kept_variables(had: &BTreeMap<String, Digest>, next: &Identity) -> Vec<CheckResult> {
    let own = had.iter().filter(|(name, _)| !is_ordinary(name));
    let changed = own.filter(|(name, value)| next.variables.get(*name) != Some(value));
    let (changed, dropped): (Vec<&str>, Vec<&str>) =
        changed.map(|(name, _)| name.as_str()).partition(|name| next.variables.contains_key(*name));
    let added = next
        .variables
        .keys()
        .filter(|name| !is_ordinary(name) && !had.contains_key(*name))
        .map(String::as_str)
        .collect();
    let mut reasons: Vec<String> = Vec::new();
    for (what, names) in [(DROPPED_VARIABLES, dropped), ("changed: ", changed), ("added: ", added)] {
        let first = reasons.len();
        for name in names {
            match reasons[first..].last_mut().filter(|last| last.len() + name.len() < MAX_LEN) {
                Some(last) => last.extend([", ", name]),
                None => reasons.push(format!("{what}{name}")),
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
                search_failure: None,
            };
            assert_eq!(
                outcome(&kept_name(running.map(str::to_owned), Ok(files), &next)),
                expected,
                "{running:?} {schemas:?}"
            );
        }
    }

    #[test]
    fn a_vm_whose_files_are_unknown_is_neither_overlapped_nor_renamed() {
        assert_eq!(outcome(&shared_files(Ok(&[]))), "passed");
        assert_eq!(outcome(&shared_files(Err("permission denied"))), "refused");
        let next = Identity {
            name: "new@h".to_owned(),
            variables: [].into(),
            schemas: Vec::new(),
            search_failure: None,
        };
        let named = |name: &str| outcome(&kept_name(Some(name.to_owned()), Err("permission denied"), &next));
        assert_eq!([named("new@h"), named("old@h")], ["passed", "refused"]);
    }

    #[test]
    fn a_stopped_app_does_not_pass_if_its_schemas_are_unknown() {
        let search_failure = Some("permission denied".to_owned());
        let next =
            Identity { name: "new@h".to_owned(), variables: [].into(), schemas: Vec::new(), search_failure };
        assert_eq!(outcome(&kept_name(None, Ok(&[]), &next)), "warning");
        assert_eq!(outcome(&kept_name(Some("new@h".to_owned()), Ok(&[]), &next)), "passed");
    }

    #[test]
    fn files_that_cannot_be_read_may_set_different_names() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), root.path(), &"shop".parse().unwrap());
        let versions: [ReleaseVersion; 2] = ["1", "2"].map(|version| version.parse().unwrap());
        assert!(!name_may_differ(&layout, &versions));
        for version in &versions {
            std::fs::create_dir_all(layout.release(version).join("vm.args")).unwrap();
        }
        assert!(name_may_differ(&layout, &versions));
    }
}

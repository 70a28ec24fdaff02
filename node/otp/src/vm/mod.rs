//! Typed requests from the driver to a VM. Queries change nothing. Operations have an id, and the VM runs each one only
//! once, no matter how often it is requested.

pub(crate) mod answers;
mod findings;
pub(crate) mod inspection;
pub(crate) mod jobs;
pub(crate) mod old_code;

pub(super) use answers::{
    HandlerStatus, Installed, LoadedModule, Md5, ProcessesInOldCode, VmDescription, as_text,
};

use crate::link::{FailureKind, Link, LinkError};
use crate::settings::Timeouts;
use answers::{
    HandlerRelease, InstallRecord, Lingering, Unsuspendable, as_name, atoms, environment_fault,
    handler_release, loaded_module, named, parse_list,
};
use relupd_analysis::{Changes, Inspection};
use relupd_core::slots::Slot;
use relupd_core::spec::{AfterLoad, HotPolicy, LISTEN_VARIABLE, Listening, SOCKET_DESCRIPTOR};
use relupd_release::terms::Term;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time limit of a query. The release handler does not respond while it is installing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit of the inspection before a hot upgrade. It visits every process, and a timeout would restart the app.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of modules per request. With ten thousand processes, a request takes about a second.
const MODULES_AT_ONCE: usize = 20;

/// The maximum number of processes to list, since a server may be handling thousands of requests.
const MAX_LISTED: usize = 10;

#[derive(Clone, Debug)]
pub(crate) struct VmClient {
    pub(crate) link: Link,
}

impl VmClient {
    pub(super) const fn new(link: Link) -> Self {
        Self { link }
    }

    /// A client for the VM in this slot, regardless of which is current.
    pub(super) fn of(&self, slot: Slot) -> Self {
        Self::new(self.link.of(slot))
    }

    pub(super) async fn facts(&self) -> Result<VmDescription, LinkError> {
        let answer = self.query(Term::atom("facts")).await?;
        VmDescription::parse(&answer).ok_or_else(|| malformed("facts", &answer))
    }

    pub(super) async fn releases(&self) -> Result<Vec<HandlerRelease>, LinkError> {
        let answer = self.query(Term::atom("releases")).await?;
        parse_list(&answer, handler_release).ok_or_else(|| malformed("releases", &answer))
    }

    /// Checks whether the release handler could install `to`, and returns the version that it would start from. That is
    /// `to` itself if the relup is missing, and for every downgrade. For this check, OTP executes the instructions
    /// before the relup's point of no return.
    pub(super) async fn check_install(&self, to: &str) -> Result<String, LinkError> {
        let answer = self.query(Term::Tuple(vec![Term::atom("check_install"), Term::string(to)])).await?;
        as_text(&answer).ok_or_else(|| malformed("check_install", &answer))
    }

    pub(super) async fn loaded<'a>(
        &self,
        modules: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<LoadedModule>, LinkError> {
        let answer = self.query(Term::Tuple(vec![Term::atom("loaded"), atoms(modules)])).await?;
        parse_list(&answer, loaded_module).ok_or_else(|| malformed("loaded", &answer))
    }

    /// The digests of the modules in an `ebin` directory, computed as OTP does for loaded code.
    pub(super) async fn beams(&self, ebin: &Path) -> Result<BTreeMap<String, Md5>, LinkError> {
        let answer = self.query(Term::Tuple(vec![Term::atom("beams"), path(ebin)])).await?;
        let beams = answer.as_list().ok_or_else(|| malformed("beams", &answer))?;
        let beam = |beam: &Term| named(beam, |md5| Md5::try_from(md5.as_bytes()?).ok());
        let unreadable = || LinkError::other(format!("cannot read a module in {}: {answer}", ebin.display()));
        beams.iter().map(beam).collect::<Option<_>>().ok_or_else(unreadable)
    }

    /// Processes of these modules that OTP could not suspend, with the reason. Queries no process if there are no
    /// modules.
    pub(super) async fn unsuspendable<'a>(
        &self,
        modules: impl IntoIterator<Item = &'a str>,
        limit: Duration,
    ) -> Result<Vec<Unsuspendable>, LinkError> {
        let mut modules = modules.into_iter().peekable();
        if modules.peek().is_none() {
            return Ok(Vec::new());
        }
        let request = Term::Tuple(vec![Term::atom("unsuspendable"), atoms(modules), millis(limit)]);
        let answer = self.link.request(request, 3 * limit + QUERY_TIMEOUT).await?;
        let parsed = match answer.as_tuple() {
            Some([_asked, faults]) => parse_list(faults, Unsuspendable::parse),
            _ => None,
        };
        parsed.ok_or_else(|| malformed("unsuspendable", &answer))
    }

    /// The directories of the VM's runtime system and code path.
    pub(super) async fn paths(&self) -> Result<Vec<PathBuf>, LinkError> {
        let answer = self.query(Term::atom("paths")).await?;
        let path = |path: &Term| Some(OsString::from_vec(path.as_bytes()?.to_owned()).into());
        parse_list(&answer, path).ok_or_else(|| malformed("paths", &answer))
    }

    /// The environment of the VM's process. It may contain secrets, and may not be valid UTF-8.
    pub(super) async fn process_environment(&self) -> Result<BTreeMap<OsString, OsString>, LinkError> {
        let answer = self.query(Term::atom("process_environment")).await?;
        let variable = |variable: &Term| {
            let bytes = variable.as_bytes()?;
            let equals = bytes.iter().skip(1).position(|byte| *byte == b'=')? + 1;
            let text = |bytes: &[u8]| OsString::from_vec(bytes.to_owned());
            Some((text(&bytes[..equals]), text(&bytes[equals + 1..])))
        };
        let variables = answer.as_list().ok_or(LinkError::Malformed {
            request: "process_environment",
            answer: "(not shown: it may contain secrets)".to_owned(),
        })?;
        let variables: BTreeMap<_, _> = variables.iter().filter_map(variable).collect();
        // Under systemd, the daemon only sees the host variables here. Register them before the VM can quote one.
        let text = |text: &OsString| text.to_string_lossy().into_owned();
        let texts: BTreeMap<_, _> = variables.iter().map(|(name, value)| (text(name), text(value))).collect();
        self.link.redactor.add_variables(&texts);
        Ok(variables)
    }

    /// Processes that run old code of these modules. The next load would kill them. The VM checks every process for
    /// every module, so each request covers only a few modules.
    pub(super) async fn in_old_code(
        &self,
        modules: &BTreeSet<String>,
    ) -> Result<ProcessesInOldCode, LinkError> {
        let (mut found, mut count) = (ProcessesInOldCode::default(), 0);
        let modules: Vec<&str> = modules.iter().map(String::as_str).collect();
        for part in modules.chunks(MODULES_AT_ONCE) {
            let answer =
                self.query(Term::Tuple(vec![Term::atom("lingering"), atoms(part.iter().copied())])).await?;
            let lingering = Lingering::parse(&answer).ok_or_else(|| malformed("lingering", &answer))?;
            count += lingering.count;
            found.modules.extend(lingering.modules);
            found
                .processes
                .extend(lingering.named.iter().map(|(process, module)| format!("{process} in {module}")));
        }
        found.processes.truncate(MAX_LISTED);
        if count > found.processes.len() {
            found.processes.push(format!("and {} more", count - found.processes.len()));
        }
        Ok(found)
    }

    /// Parameters of the application environment that the file `config` sets but that are missing, or that have the
    /// value from the file `other`.
    pub(super) async fn foreign_parameters(
        &self,
        config: &Path,
        other: Option<&Path>,
    ) -> Result<Vec<String>, LinkError> {
        const QUERY: &str = "foreign_parameters";
        let other = other.map_or_else(|| Term::atom("none"), path);
        let answer = self.query(Term::Tuple(vec![Term::atom(QUERY), path(config), other])).await?;
        parse_list(&answer, environment_fault).ok_or_else(|| malformed(QUERY, &answer))
    }

    /// Whether the VM has started the operation since it booted. It may have finished already.
    pub(super) async fn has_begun(&self, operation: &str) -> Result<bool, LinkError> {
        let request = Term::Tuple(vec![Term::atom("result"), Term::Binary(operation.into())]);
        let answer = self.query(request).await?;
        match answer.as_atom() {
            Some("unknown") => Ok(false),
            Some("running" | "done") => Ok(true),
            Some(_) | None => Err(malformed("result", &answer)),
        }
    }

    /// Installs `to`, which replaces these modules. Then restarts the listed children and evaluates `after_load`, and
    /// returns a message for each of those that fails.
    pub(super) async fn install(
        &self,
        operation: &str,
        to: &str,
        replaced: &BTreeSet<String>,
        timeouts: &Timeouts,
        hot: &HotPolicy,
    ) -> Result<Vec<String>, LinkError> {
        let options = install_options(timeouts.code_change, timeouts.code_change);
        let modules = atoms(replaced.iter().map(String::as_str));
        let mut work = vec![Term::atom("install"), Term::string(to), options, modules];
        work.extend(timeouts.abandon.map(millis));
        let (install, expression) = (Term::Tuple(work), hot.after_load.as_ref());
        if expression.is_none() && hot.restart_children.is_empty() {
            self.run(operation, install, timeouts.install).await?;
            return Ok(Vec::new());
        }
        // In one operation, the later steps also run if the daemon dies during the installation.
        let children = inspection::binaries(&hot.restart_children);
        let work = Term::Tuple(vec![Term::atom("follow_up"), install, children, after_load(expression)]);
        let limit = timeouts.install + expression.map_or(Duration::ZERO, |one| one.timeout);
        let answer = self.run(operation, work, limit).await?;
        let message = |text: &Term| Some(self.link.redactor.mask(&as_text(text)?));
        parse_list(&answer, message).ok_or_else(|| malformed("follow_up", &answer))
    }

    /// What the VM holds that bears on these changes.
    pub(super) async fn inspect(&self, changes: &Changes, hot: &HotPolicy) -> Result<Inspection, LinkError> {
        let request = Term::Tuple(vec![Term::atom("observe"), inspection::request(changes, hot)]);
        let answer = self.link.request(request, INSPECT_TIMEOUT).await?;
        findings::parse(&answer).ok_or_else(|| malformed("observe", &answer))
    }

    /// Runs a job of `relupd_upgrade`.
    pub(super) async fn install_derived(
        &self,
        operation: &str,
        job: Term,
        limit: Duration,
    ) -> Result<Installed, LinkError> {
        let answer =
            self.run(operation, Term::Tuple(vec![Term::atom("install_derived"), job]), limit).await?;
        Installed::parse(&answer, |text| self.link.redactor.mask(text))
            .ok_or_else(|| malformed("install_derived", &answer))
    }

    /// Waits briefly for a load to ask that the proxy hold new requests.
    pub(super) async fn is_hold_wanted(&self) -> Result<bool, LinkError> {
        Ok(self.query(Term::atom("is_hold_wanted")).await?.as_atom() == Some("true"))
    }

    /// Tells the load that requests are held, and returns once it no longer needs that.
    pub(super) async fn end_of_hold(&self) -> Result<(), LinkError> {
        expect_ok("end_of_hold", &self.query(Term::atom("end_of_hold")).await?)
    }

    /// Returns a message if the expression cannot be parsed.
    pub(super) async fn syntax_errors(&self, expression: &AfterLoad) -> Result<Vec<String>, LinkError> {
        let text = Term::Binary(expression.eval.as_str().into());
        let answer = self.query(Term::Tuple(vec![Term::atom("mistakes"), text])).await?;
        parse_list(&answer, as_text).ok_or_else(|| malformed("mistakes", &answer))
    }

    /// Purges old code of these modules and kills the processes that run it. Returns the modules that had any.
    pub(super) async fn purge_brutally<'a>(
        &self,
        modules: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<String>, LinkError> {
        let answer = self.query(Term::Tuple(vec![Term::atom("purge_brutally"), atoms(modules)])).await?;
        parse_list(&answer, as_name).ok_or_else(|| malformed("purge_brutally", &answer))
    }

    /// The effects of an installation on processes; `None` if they were not measured.
    pub(super) async fn measured(&self, operation: &str) -> Result<Option<InstallRecord>, LinkError> {
        let request = Term::Tuple(vec![Term::atom("measured"), Term::Binary(operation.into())]);
        let answer = self.query(request).await?;
        if matches!(answer.as_atom(), Some("unknown" | "unmeasured")) {
            return Ok(None);
        }
        InstallRecord::parse(&answer).map(Some).ok_or_else(|| malformed("measured", &answer))
    }

    /// Sets what `init:restart` boots.
    pub(super) async fn make_permanent(&self, boot: &Path, config: &Path) -> Result<(), LinkError> {
        let answer =
            self.query(Term::Tuple(vec![Term::atom("make_permanent"), path(boot), path(config)])).await?;
        expect_ok("make_permanent", &answer)
    }

    /// Sets `RELEASE_VSN` to the version that the release's own script would set.
    pub(super) async fn set_built_version(&self, version: &str) -> Result<(), LinkError> {
        match self.query(Term::Tuple(vec![Term::atom("built_as"), Term::string(version)])).await {
            // An outdated VM may not know this request, and its trial must still be committed.
            Ok(_) | Err(LinkError::Failed(_, FailureKind::OlderLink)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Makes the release handler read RELEASES again. This also clears its `current` release.
    pub(super) async fn reload_handler(&self) -> Result<(), LinkError> {
        let answer = self.query(Term::atom("reload_handler")).await?;
        expect_ok("reload_handler", &answer)
    }

    /// The `[listen]` that the VM was started with.
    pub(super) async fn listening(&self) -> Result<Option<Listening>, LinkError> {
        let environment = self.process_environment().await?;
        Ok(environment.get(OsStr::new(LISTEN_VARIABLE)).and_then(|text| Listening::parse(text.to_str()?)))
    }

    /// Whether something in the VM listens on this port.
    pub(super) async fn listens(&self, port: u16) -> Result<bool, LinkError> {
        Ok(self.clients("listens", Term::Integer(port.into())).await?.as_atom() == Some("true"))
    }

    /// Notifies the VM that it receives new connections. It sends its listening socket to `inbox`, if given.
    pub(super) async fn serve(&self, inbox: Option<&Path>) -> Result<(), LinkError> {
        let by = inbox.map_or(Term::atom("redirect"), |inbox| {
            let inbox = Term::Binary(inbox.as_os_str().as_encoded_bytes().to_vec());
            Term::Tuple(vec![Term::atom("socket"), Term::Integer(SOCKET_DESCRIPTOR.into()), inbox])
        });
        expect_ok("serve", &self.clients("serve", by).await?)
    }

    /// Notifies the VM that it receives no new connections. Returns whether it still has any on this port.
    pub(super) async fn drain(&self, port: u16) -> Result<bool, LinkError> {
        Ok(self.clients("drain", Term::Integer(port.into())).await?.as_atom() != Some("false"))
    }

    async fn clients(&self, function: &str, argument: Term) -> Result<Term, LinkError> {
        self.query(Term::Tuple(vec![Term::atom("clients"), Term::atom(function), argument])).await
    }

    async fn query(&self, request: Term) -> Result<Term, LinkError> {
        self.link.request(request, QUERY_TIMEOUT).await
    }

    async fn run(&self, operation: &str, work: Term, limit: Duration) -> Result<Term, LinkError> {
        let request = Term::Tuple(vec![Term::atom("run"), Term::Binary(operation.into()), work]);
        self.link.request(request, limit).await
    }
}

pub(super) fn path(path: &Path) -> Term {
    Term::string(&path.to_string_lossy())
}

pub(super) fn millis(time: Duration) -> Term {
    Term::Integer(i32::try_from(time.as_millis()).unwrap_or(i32::MAX).into())
}

/// The argument of `relupd_reload:run/1`.
pub(super) fn after_load(expression: Option<&AfterLoad>) -> Term {
    let parts = |one: &AfterLoad| vec![Term::Binary(one.eval.as_str().into()), millis(one.timeout)];
    expression.map_or(Term::atom("none"), |one| Term::Tuple(parts(one)))
}

/// The options of `release_handler:install_release/2`. OTP silently skips a process that does not suspend in time. That
/// process would run the new code with its old state, so `suspend` should be generous.
pub(super) fn install_options(suspend: Duration, code_change: Duration) -> Term {
    let option = |name, value| Term::Tuple(vec![Term::atom(name), value]);
    Term::List(vec![
        option("update_paths", Term::atom("true")),
        option("suspend_timeout", millis(suspend)),
        option("code_change_timeout", millis(code_change)),
        option("error_action", Term::atom("restart")),
    ])
}

fn malformed(request: &'static str, answer: &Term) -> LinkError {
    LinkError::Malformed { request, answer: answer.to_string().chars().take(200).collect() }
}

fn expect_ok(request: &'static str, answer: &Term) -> Result<(), LinkError> {
    if answer.as_atom() == Some("ok") { Ok(()) } else { Err(malformed(request, answer)) }
}

//! Typed responses from the VM, and helpers for parsing their terms.

use relupd_core::driver::Measured;
use relupd_core::ids::BootNonce;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

pub(crate) type Md5 = [u8; 16];

/// The revision of the link in relupd 0.6.0, which is the oldest that can upgrade a VM hot.
const OLDEST_HOT_REVISION: u64 = 8;

/// The VM's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VmDescription {
    pub boot_nonce: BootNonce,
    pub(crate) os_pid: u32,
    /// The version of the boot script that the VM was booted with.
    pub booted: String,
    /// Whether there is a release handler.
    pub handler: bool,
    /// Loaded applications and the versions that they report. A failed installation may have changed these.
    pub applications: BTreeMap<String, String>,
    pub running: Vec<String>,
    /// Whether the VM is stopping, or restarting by `init:restart`.
    pub(crate) stopping: bool,
    /// The target of the last installation since the VM booted, if that did not succeed.
    pub(crate) unfinished: Option<String>,
    /// Whether the last installation loaded its code, and then failed in a step such as `after_load`.
    pub(crate) is_incomplete: bool,
    /// The target of every installation since the VM booted. `None` if its link is too old to record them.
    installed: Option<Vec<String>>,
    /// Whether a relup from appups may have run since the VM booted. Such a relup can leave old code behind.
    pub(crate) has_run_appups: bool,
    /// Whether a relupd older than 0.6.0 started the VM, which keeps the link that it was launched with. relupd monitors
    /// such a VM and commits its trial, but restarts it for every upgrade and rollback.
    pub(crate) is_outdated: bool,
}

impl VmDescription {
    pub(crate) fn parse(term: &Term) -> Option<Self> {
        let [_name, booted] = term.get("script")?.as_tuple()? else { return None };
        let applications = parse_list(term.get("loaded")?, |one| named(one, as_text))?;
        Some(Self {
            boot_nonce: BootNonce(as_text(term.get("boot")?)?),
            os_pid: u32::try_from(term.get("os_pid")?.as_u64()?).ok()?,
            booted: as_text(booted)?,
            handler: as_bool(term.get("handler")?)?,
            applications: applications.into_iter().collect(),
            running: parse_list(term.get("running")?, as_name)?,
            stopping: term.get("phase")?.as_atom()? == "stopping",
            unfinished: term.get("unfinished").and_then(as_text),
            is_incomplete: or_default(term, "is_incomplete", as_bool)?,
            installed: term.get("installed").and_then(|versions| parse_list(versions, as_text)),
            has_run_appups: or_default(term, "has_run_appups", as_bool)?,
            is_outdated: or_default(term, "revision", Term::as_u64)? < OLDEST_HOT_REVISION,
        })
    }

    /// Whether the VM has run this version since it booted, however briefly. Without a record, it may have run any.
    pub(crate) fn may_have_run(&self, version: &str) -> bool {
        self.booted == version
            || self.installed.as_ref().is_none_or(|installed| installed.iter().any(|one| one == version))
    }
}

/// Describes a parameter that differs from the configuration.
pub(super) fn environment_fault(term: &Term) -> Option<String> {
    let [application, key, kind] = term.as_tuple()? else { return None };
    let what = match kind.as_atom()? {
        "absent" => "is not set",
        "old" => "has the value of the other version",
        // An application's own default may be the same.
        "left" => "has a value that only the other version sets",
        _ => return None,
    };
    Some(format!("{} {} {what}", as_text(application)?, as_text(key)?))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HandlerRelease {
    pub version: String,
    pub status: HandlerStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerStatus {
    Permanent,
    Current,
    /// `unpacked`, `old` or `tmp_current`: it neither runs nor boots.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoadedModule {
    pub name: String,
    /// `None` if it is not loaded.
    pub(crate) md5: Option<Md5>,
}

/// How the installation of a derived relup ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Installed {
    Done,
    /// The VM is as it was, and a restart would reach the new version.
    NeedsRestart(String),
    /// The release is at fault. The VM runs one of the two versions completely.
    Failed(String),
    /// The VM is between the two versions.
    Stuck(String),
}

impl Installed {
    /// Parses the result of an installation. `mask` removes secrets, which the reason of a crash may quote.
    pub(super) fn parse(term: &Term, mask: impl Fn(&str) -> String) -> Option<Self> {
        let Some([kind, reason]) = term.as_tuple() else {
            return (term.as_atom() == Some("ok")).then_some(Self::Done);
        };
        let reason = mask(&as_text(reason)?);
        match kind.as_atom()? {
            "restart" => Some(Self::NeedsRestart(reason)),
            "failed" => Some(Self::Failed(reason)),
            "stuck" => Some(Self::Stuck(reason)),
            _ => None,
        }
    }
}

/// The link's measurements of one installation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InstallRecord {
    pub(crate) measured: Measured,
    /// Processes that OTP did not suspend because they did not answer in time.
    pub(crate) passed_over: Vec<String>,
    /// Applications that were running before the installation but not after it.
    pub(crate) lost: Vec<String>,
    /// New supervisor children that are not running.
    pub(crate) not_started: Vec<String>,
}

impl InstallRecord {
    pub(super) fn parse(term: &Term) -> Option<Self> {
        let number = |key| term.get(key)?.as_u64();
        let count = |key| number(key).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let time = |key| number(key).map(Duration::from_micros);
        let measured = Measured {
            took: time("took")?,
            suspended: count("processes")?,
            longest_suspend: time("longest_suspend")?,
            code_changes: count("code_changes")?,
            code_change_time: time("code_change_time")?,
            longest_code_change: time("longest_code_change")?,
            longest_queue: count("longest_queue")?,
        };
        let passed_over = parse_list(term.get("passed_over")?, as_text)?;
        let lost = or_default(term, "lost", |list| parse_list(list, as_name))?;
        let not_started = or_default(term, "not_started", |list| parse_list(list, as_text))?;
        Some(Self { measured, passed_over, lost, not_started })
    }
}

/// A process that OTP could not suspend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unsuspendable {
    pub process: String,
    why: String,
    /// Whether it stays suspended until it is explicitly resumed. The other reasons may be temporary.
    pub(crate) is_suspended: bool,
}

impl Unsuspendable {
    /// Parses `{Process, Why}`, where the reason is either `suspended` or text to display.
    pub(super) fn parse(term: &Term) -> Option<Self> {
        let [process, why] = term.as_tuple()? else { return None };
        let is_suspended = why.as_atom() == Some("suspended");
        let why = if is_suspended { "is suspended".to_owned() } else { as_text(why)? };
        Some(Self { process: as_text(process)?, why, is_suspended })
    }
}

impl fmt::Display for Unsuspendable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.process, self.why)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProcessesInOldCode {
    /// The names of the first few, followed by a count of the rest.
    pub(crate) processes: Vec<String>,
    /// The modules whose old code they run.
    pub modules: BTreeSet<String>,
}

/// One response about processes that run old code.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lingering {
    pub(super) count: usize,
    /// The first few processes, each with its module.
    pub(super) named: Vec<(String, String)>,
    pub(super) modules: Vec<String>,
}

impl Lingering {
    pub(super) fn parse(term: &Term) -> Option<Self> {
        let pair = |pair: &Term| match pair.as_tuple()? {
            [process, module] => Some((as_text(process)?, as_text(module)?)),
            _ => None,
        };
        let [count, named, modules] = term.as_tuple()? else { return None };
        Some(Self {
            count: usize::try_from(count.as_u64()?).ok()?,
            named: parse_list(named, pair)?,
            modules: parse_list(modules, as_name)?,
        })
    }
}

/// Parses a field that older links leave out. Returns the default if it is absent, and `None` if it is malformed.
pub(crate) fn or_default<T: Default>(
    term: &Term,
    key: &str,
    parse: impl Fn(&Term) -> Option<T>,
) -> Option<T> {
    match term.get(key) {
        Some(value) => parse(value),
        None => Some(T::default()),
    }
}

pub(crate) fn parse_list<T>(term: &Term, parse: impl Fn(&Term) -> Option<T>) -> Option<Vec<T>> {
    term.as_list()?.iter().map(parse).collect()
}

/// Parses `{Name, Value}`, where the name is an atom.
pub(crate) fn named<T>(term: &Term, parse: impl Fn(&Term) -> Option<T>) -> Option<(String, T)> {
    let [name, value] = term.as_tuple()? else { return None };
    as_name(name).zip(parse(value))
}

pub(crate) fn as_function(term: &Term) -> Option<FunctionId> {
    let [module, name, arity] = term.as_tuple()? else { return None };
    Some(FunctionId::new(module.as_atom()?, name.as_atom()?, arity.as_u64()?))
}

pub(crate) fn as_name(term: &Term) -> Option<String> {
    term.as_atom().map(str::to_owned)
}

pub(super) fn handler_release(term: &Term) -> Option<HandlerRelease> {
    let [_name, version, _libraries, status] = term.as_tuple()? else { return None };
    let status = match status.as_atom()? {
        "permanent" => HandlerStatus::Permanent,
        "current" => HandlerStatus::Current,
        _ => HandlerStatus::Other,
    };
    Some(HandlerRelease { version: as_text(version)?, status })
}

pub(super) fn loaded_module(term: &Term) -> Option<LoadedModule> {
    let [name, md5, _has_old_code] = term.as_tuple()? else { return None };
    let md5 = match md5.as_bytes() {
        Some(bytes) => Some(bytes.try_into().ok()?),
        None => None,
    };
    Some(LoadedModule { name: name.as_atom()?.to_owned(), md5 })
}

pub(crate) fn atoms<'a>(names: impl IntoIterator<Item = &'a str>) -> Term {
    Term::List(names.into_iter().map(Term::atom).collect())
}

fn as_bool(term: &Term) -> Option<bool> {
    match term.as_atom()? {
        "true" => Some(true),
        "false" => Some(false),
        _ => None,
    }
}

/// Text in any form that Erlang uses: binary, string or list of code points.
pub(crate) fn as_text(term: &Term) -> Option<String> {
    match term {
        Term::Binary(bytes) => String::from_utf8(bytes.clone()).ok(),
        _ => term.as_text().map(String::from),
    }
}

/// The value of `{Tag, Value}` with this tag.
pub(crate) fn tagged<'a>(term: &'a Term, tag: &str) -> Option<&'a Term> {
    match term.as_tuple()? {
        [first, value] if first.as_atom() == Some(tag) => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tag_marks_a_process_as_suspended() {
        let parsed = |why: &str| Unsuspendable::parse(&term(&format!(r#"{{"shop", {why}}}."#))).unwrap();
        assert!(parsed("suspended").is_suspended);
        assert_eq!(parsed("suspended").to_string(), "shop is suspended");
        assert!(!parsed(r#""is suspended""#).is_suspended);
    }

    /// The description of a VM that booted version 1, with more fields.
    fn description(more: &str) -> VmDescription {
        let text = format!(
            r#"#{{boot => "b", os_pid => 1, erts => "13", script => {{"shop", "1"}}, phase => started,
                 handler => true, loaded => [], running => []{more}}}."#
        );
        VmDescription::parse(&term(&text)).unwrap()
    }

    #[test]
    fn a_vm_is_outdated_if_a_relupd_before_0_6_started_it() {
        // The first link reports no revision.
        let revisions = ["", ", revision => 7", ", revision => 8", ", revision => 9"];
        assert_eq!(revisions.map(|more| description(more).is_outdated), [true, true, false, false]);
    }

    #[test]
    fn a_vm_without_a_record_may_have_run_any_version() {
        let run = |record: &str| ["1", "2", "3"].map(|version| description(record).may_have_run(version));
        assert_eq!(run(", installed => []"), [true, false, false]);
        assert_eq!(run(r#", installed => ["2"]"#), [true, true, false]);
        assert_eq!(run(""), [true, true, true]);
    }

    #[test]
    fn a_field_may_be_absent_but_not_malformed() {
        let parsed = |more: &str| {
            let text = format!(
            "#{{took => 1, processes => 1, longest_suspend => 1, code_changes => 1, code_change_time => 1,
                longest_code_change => 1, longest_queue => 1, passed_over => []{more}}}."
        );
            InstallRecord::parse(&term(&text))
        };
        assert!(parsed("").unwrap().lost.is_empty());
        assert_eq!(parsed(", lost => [shop]").unwrap().lost, ["shop"]);
        assert_eq!(parsed(", lost => [shop, {cart}]"), None);
        assert_eq!(parsed(", not_started => unknown"), None);
    }

    #[test]
    fn a_malformed_response_does_not_mean_that_no_process_runs_old_code() {
        let count = |text: &str| Lingering::parse(&term(text)).map(|found| found.count);
        assert_eq!(count(r#"{12, [{"cart", "shop"}], [shop]}."#), Some(12));
        assert_eq!(count("{many, [], [shop]}."), None);
        assert_eq!(count("{12, [], unknown}."), None);
    }

    fn term(text: &str) -> Term {
        relupd_release::terms::consult_one(text.as_bytes()).unwrap()
    }
}

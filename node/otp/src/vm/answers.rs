//! Typed responses from the VM, and helpers for parsing their terms.

use relupd_core::driver::Measured;
use relupd_core::ids::BootNonce;
use relupd_release::terms::Term;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

pub(crate) type Md5 = [u8; 16];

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
    /// A VM keeps the version of the link that it was launched with.
    pub link: LinkVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkVersion(u64);

impl LinkVersion {
    /// The first version that can query processes safely. Older links treat an application's top process as a
    /// supervisor, and the VM exits if it is not one.
    pub(super) const HARMLESS: Self = Self(2);

    /// The first version that reports a suspension as soon as it exceeds a limit.
    pub(super) const LIMITS: Self = Self(3);

    /// The first version that installs derived relups, and restarts children.
    pub(crate) const DERIVES: Self = Self(4);

    /// The first version that tags errors and suspended processes.
    pub(crate) const TAGS: Self = Self(5);

    /// The first version that evaluates `after_load`.
    pub(crate) const RELOADS: Self = Self(6);

    /// The first version that loads at a safe point, and renews channels and sockets.
    pub(crate) const SAFE_POINTS: Self = Self(7);

    /// The first version that looks for unregistered tables, process dictionaries, presence trackers and temporary files.
    pub(crate) const MORE_HOLDERS: Self = Self(8);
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
            // Older links do not report this.
            unfinished: term.get("unfinished").and_then(as_text),
            is_incomplete: or_default(term, "is_incomplete", as_bool)?,
            installed: term.get("installed").and_then(|versions| parse_list(versions, as_text)),
            has_run_appups: term.get("has_run_appups").and_then(as_bool).unwrap_or(true),
            link: LinkVersion(term.get("revision").and_then(Term::as_u64).unwrap_or(1)),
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
    /// `mask` removes secrets, which the reason of a crash may quote.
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
    const SUSPENDED: &str = "is suspended";

    /// Parses `{Process, Why}`, where the reason is either `suspended` or text to display.
    pub(super) fn parse(term: &Term) -> Option<Self> {
        let [process, why] = term.as_tuple()? else { return None };
        let is_suspended = why.as_atom() == Some("suspended");
        let why = if is_suspended { Self::SUSPENDED.to_owned() } else { as_text(why)? };
        Some(Self { process: as_text(process)?, why, is_suspended })
    }

    /// A VM keeps the link that it was launched with, and links before [`LinkVersion::TAGS`] send only text.
    pub(super) fn from_older_link(term: &Term) -> Option<Self> {
        Self::parse(term).map(|parsed| Self { is_suspended: parsed.why == Self::SUSPENDED, ..parsed })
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
        if let Some([count, named, modules]) = term.as_tuple() {
            return Some(Self {
                count: usize::try_from(count.as_u64()?).ok()?,
                named: parse_list(named, pair)?,
                modules: parse_list(modules, as_name)?,
            });
        }
        // Older links send only the list.
        let named = parse_list(term, pair)?;
        let modules = named.iter().map(|(_, module)| module.clone()).collect();
        Some(Self { count: named.len(), named, modules })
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
    fn a_suspended_process_is_recognized_with_every_link() {
        let fault = |why| Term::Tuple(vec![Term::Binary("shop".into()), why]);
        let text = |why: &str| fault(Term::Binary(why.into()));
        let tagged = Unsuspendable::parse(&fault(Term::atom("suspended"))).unwrap();
        assert!(tagged.is_suspended);
        assert_eq!(tagged.to_string(), "shop is suspended");
        assert_eq!(Unsuspendable::from_older_link(&text("is suspended")), Some(tagged));
        assert!(!Unsuspendable::parse(&text("is suspended")).unwrap().is_suspended);
        assert!(!Unsuspendable::from_older_link(&text("does not answer")).unwrap().is_suspended);
    }

    #[test]
    fn a_vm_without_a_record_may_have_run_any_version() {
        let run = |record: &str| {
            let text = format!(
                r#"#{{boot => "b", os_pid => 1, erts => "13", script => {{"shop", "1"}}, phase => started,
                     handler => true, loaded => [], running => []{record}}}."#
            );
            let facts =
                VmDescription::parse(&relupd_release::terms::consult_one(text.as_bytes()).unwrap()).unwrap();
            ["1", "2", "3"].map(|version| facts.may_have_run(version))
        };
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
        assert_eq!(count(r#"[{"cart", "shop"}]."#), Some(1));
        assert_eq!(count("{many, [], [shop]}."), None);
        assert_eq!(count("{12, [], unknown}."), None);
    }

    fn term(text: &str) -> Term {
        relupd_release::terms::consult_one(text.as_bytes()).unwrap()
    }
}

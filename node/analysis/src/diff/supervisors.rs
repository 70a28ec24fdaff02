//! Finds the processes that a restart would start or stop but a hot upgrade does not. OTP gives a supervisor its new
//! specification without starting or stopping any children, and does not rerun an application's `start/2`. Only
//! explicit instructions in the relup start and stop processes.

use crate::beam::{Beam, Function, source_name};
use crate::diff::applications::ApplicationChange;
use crate::diff::modules::ModuleChange;
use crate::releases::program::{ChangeKind, Program};
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::relup::RelupScript;
use relupd_release::terms::Term;
use relupd_release::verdict::RestartCause;
use std::collections::BTreeSet;

/// Functions of `application` that start an application.
const STARTS: [&str; 3] = ["start", "ensure_started", "ensure_all_started"];

/// Modules whose functions start and stop applications.
const APPLICATIONS: [&str; 2] = ["application", "Elixir.Application"];

/// A changed supervisor or application callback module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisorChange {
    pub application: ApplicationName,
    pub module: String,
    /// Whether it is an application callback module rather than a supervisor.
    pub is_application: bool,
    pub children: Children,
}

/// What is known about the processes that such a module starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Children {
    /// The function that starts them has changed. The sets hold the ids or modules that appear in only one version.
    /// If both are empty, something else in the function changed.
    Change { added: BTreeSet<String>, removed: BTreeSet<String> },
    /// The function that starts them is unchanged, though functions it calls in other modules may have changed.
    SameInit,
    /// The module was compiled by an unknown OTP version.
    Undetermined,
}

/// The applications and children that the script neither starts nor stops.
pub(crate) fn pending(
    script: &RelupScript,
    applications: &[ApplicationChange],
    supervisors: &[SupervisorChange],
) -> Vec<RestartCause> {
    let applications = applications.iter().filter_map(|change| pending_application(change, script));
    let stay = supervisors
        .iter()
        .filter(|one| !script.handles_children() && !is_restarted(one.application.as_str(), script));
    applications.chain(stay.filter_map(pending_children)).collect()
}

/// The applications that the script stops and starts again.
pub(crate) fn restarted(script: &RelupScript, applications: &[ApplicationChange]) -> Vec<RestartCause> {
    let restarted = applications
        .iter()
        .filter(|one| one.change == ChangeKind::Changed && is_restarted(one.name.as_str(), script));
    restarted.map(|one| RestartCause::RestartsApplication { name: one.name.to_string() }).collect()
}

fn is_restarted(application: &str, script: &RelupScript) -> bool {
    applies(script, &["stop"], application) && applies(script, &STARTS, application)
}

/// Whether the script calls one of these functions with this application as the first argument.
fn applies(script: &RelupScript, functions: &[&str], application: &str) -> bool {
    let first = |arguments: &Term| arguments.as_list()?.first()?.as_atom().map(str::to_owned);
    script.calls(&APPLICATIONS).any(|(function, arguments)| {
        functions.contains(&function) && first(arguments).as_deref() == Some(application)
    })
}

fn pending_application(change: &ApplicationChange, script: &RelupScript) -> Option<RestartCause> {
    let name = change.name.as_str();
    let verb = match change.change {
        ChangeKind::Added if !applies(script, &STARTS, name) => "start",
        ChangeKind::Removed if !applies(script, &["stop"], name) => "stop",
        ChangeKind::Added | ChangeKind::Removed | ChangeKind::Changed => return None,
    };
    let what = format!("application {name}: the relup does not {verb} it");
    change.is_started.then_some(RestartCause::Processes { change: what, is_certain: true })
}

fn pending_children(of: &SupervisorChange) -> Option<RestartCause> {
    let module = &of.module;
    let (subject, function) = match of.is_application {
        true => (format!("processes started by {module}"), "start/2"),
        false => (format!("children of {module}"), "init/1"),
    };
    let perhaps = |why: &str| RestartCause::Processes {
        change: format!("{subject} may differ: {why}"),
        is_certain: false,
    };
    Some(match &of.children {
        Children::SameInit => return None,
        Children::Undetermined => perhaps("compiled by an unsupported OTP version"),
        Children::Change { added, removed } if added.is_empty() && removed.is_empty() => {
            perhaps(&format!("its {function} changed"))
        }
        Children::Change { added, removed } => {
            let why = match of.is_application {
                true => "its start/2 does not run again",
                false => "OTP updates the child specs but does not start or stop children",
            };
            let what = format!("{subject} ({}): {why}", named(added, removed));
            RestartCause::Processes { change: what, is_certain: true }
        }
    })
}

fn named(added: &BTreeSet<String>, removed: &BTreeSet<String>) -> String {
    let all = added.iter().map(|id| format!("+{id}")).chain(removed.iter().map(|id| format!("-{id}")));
    all.collect::<Vec<_>>().join(", ")
}

pub(crate) fn supervisors(pair: [&Program<'_, '_>; 2], modules: &[ModuleChange]) -> Vec<SupervisorChange> {
    let change = |module: &ModuleChange| {
        let [Some(from), Some(to)] = &module.beams else { return None };
        let is_supervisor = from.interface.is_supervisor() || to.interface.is_supervisor();
        (is_supervisor || to.interface.is_application()).then(|| SupervisorChange {
            application: module.application.clone(),
            module: module.module.clone(),
            is_application: !is_supervisor,
            children: compare_children(from, to, &mut |name| can_be_child(pair, name)),
        })
    };
    modules.iter().filter_map(change).collect()
}

/// `adds child A, removes child B`, if the code of this supervisor or application callback module names them.
pub(crate) fn differing(pair: [&Program<'_, '_>; 2], module: &str) -> Result<Option<String>, ReleaseError> {
    let (Some(from), Some(to)) = (pair[0].beam(module)?, pair[1].beam(module)?) else { return Ok(None) };
    Ok(in_words(&compare_children(&from, &to, &mut |name| can_be_child(pair, name))))
}

fn in_words(children: &Children) -> Option<String> {
    let Children::Change { added, removed } = children else { return None };
    let all = added.iter().map(|id| ("adds", id)).chain(removed.iter().map(|id| ("removes", id)));
    let words = Vec::from_iter(all.map(|(verb, id)| format!("{verb} child {}", source_name(id))));
    (!words.is_empty()).then(|| words.join(", "))
}

/// Whether an atom in a supervisor's code is a child's module. Not every module name is: `supervisor` is also a child
/// type, and `shop` may be the application whose parameter is read. Returns false for an unreadable module.
fn can_be_child(pair: [&Program<'_, '_>; 2], name: &str) -> bool {
    let [before, after] =
        pair.map(|program| program.library_file(name).map(|(application, _)| application.as_str()));
    let is_other =
        matches!(after.or(before), Some("kernel" | "stdlib")) || (before.is_some() && after == Some(name));
    !is_other
        && pair.iter().any(|one| {
            one.beam(name).is_ok_and(|beam| beam.is_some_and(|beam| beam.interface.can_be_child()))
        })
}

fn compare_children(from: &Beam, to: &Beam, can_be_child: &mut impl FnMut(&str) -> bool) -> Children {
    match (&from.starts, &to.starts) {
        (Some(from), Some(to)) if from.code == to.code => Children::SameInit,
        (Some(from), Some(to)) => Children::Change {
            added: new_children(from, to, can_be_child),
            removed: new_children(to, from, can_be_child),
        },
        (Some(_) | None, _) => Children::Undetermined,
    }
}

/// The children that `other` has and `one` never mentions. They are identified by id or, failing that, by module: the
/// code contains no literal ids when arguments are computed.
fn new_children(
    one: &Function,
    other: &Function,
    can_be_child: &mut impl FnMut(&str) -> bool,
) -> BTreeSet<String> {
    let is_new = |name: &&String| !one.children.contains(*name) && !one.names.contains(*name);
    let ids: BTreeSet<String> = other.children.iter().filter(is_new).cloned().collect();
    if !ids.is_empty() {
        return ids;
    }
    other.names.iter().filter(is_new).filter(|name| can_be_child(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::ids::Digest;
    use relupd_release::relup::Instruction;
    use relupd_release::terms::consult_one;

    fn apply(module: &str, function: &str, arguments: &str) -> Instruction {
        let arguments = consult_one(format!("{arguments}.").as_bytes()).unwrap();
        Instruction::Apply { module: module.to_owned(), function: function.to_owned(), arguments }
    }

    type Changed = (Vec<SupervisorChange>, Vec<ApplicationChange>);

    fn upgrade(supervisors: &[SupervisorChange], applications: &[ApplicationChange]) -> Changed {
        (supervisors.to_vec(), applications.to_vec())
    }

    fn after((supervisors, applications): &Changed, instructions: Vec<Instruction>) -> Vec<RestartCause> {
        let script =
            RelupScript { other: "1".parse().unwrap(), description: Term::List(Vec::new()), instructions };
        pending(&script, applications, supervisors)
    }

    #[test]
    fn a_new_child_is_pending_unless_the_script_starts_it_or_restarts_its_application() {
        let children = Children::Change { added: ["cart".to_owned()].into(), removed: BTreeSet::new() };
        let change = SupervisorChange {
            application: "shop".parse().unwrap(),
            module: "shop_sup".to_owned(),
            is_application: false,
            children,
        };
        let diff = upgrade(std::slice::from_ref(&change), &[]);
        let [pending] = after(&diff, vec![]).try_into().unwrap();
        assert!(
            matches!(&pending, RestartCause::Processes { change, is_certain: true } if change.starts_with("children of shop_sup (+cart): ")),
            "{pending:?}"
        );
        for module in ["supervisor", "Elixir.Supervisor", "Elixir.DynamicSupervisor"] {
            assert_eq!(after(&diff, vec![apply(module, "restart_child", "[shop_sup, cart]")]), []);
        }
        let stop = || apply("application", "stop", "[shop]");
        assert_eq!(after(&diff, vec![stop()]).len(), 1);
        assert_eq!(after(&diff, vec![stop(), apply("application", "start", "[shop, permanent]")]), []);

        let children = Children::Change { added: BTreeSet::new(), removed: BTreeSet::new() };
        let perhaps = after(&upgrade(&[SupervisorChange { children, ..change }], &[]), vec![]);
        assert!(
            matches!(perhaps.as_slice(), [RestartCause::Processes { is_certain: false, .. }]),
            "{perhaps:?}"
        );
    }

    #[test]
    fn an_application_is_pending_if_the_release_starts_it_but_the_script_does_not() {
        let change = |is_started| ApplicationChange {
            name: "cart".parse().unwrap(),
            from: None,
            to: Some("1.0".parse().unwrap()),
            change: ChangeKind::Added,
            is_started,
        };
        assert_eq!(after(&upgrade(&[], &[change(true)]), vec![]).len(), 1);
        assert_eq!(after(&upgrade(&[], &[change(false)]), vec![]), []);
        let start = apply("Elixir.Application", "ensure_all_started", "[cart]");
        assert_eq!(after(&upgrade(&[], &[change(true)]), vec![start]), []);
    }

    #[test]
    fn children_are_named_as_in_the_source() {
        let (added, removed) = (["Elixir.Shop.Cache".to_owned()].into(), ["cart".to_owned()].into());
        let words = in_words(&Children::Change { added, removed });
        assert_eq!(words.unwrap(), "adds child Shop.Cache, removes child cart");
        assert_eq!(in_words(&Children::Change { added: BTreeSet::new(), removed: BTreeSet::new() }), None);
    }

    fn starting(children: &[&str], names: &[&str]) -> Function {
        let all = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        Function { code: Digest::of(b""), children: all(children), names: all(names) }
    }

    #[test]
    fn a_child_is_new_only_if_it_was_not_mentioned_before() {
        let mut startable = |name: &str| ["shop_web", "shop_cache"].contains(&name);
        let none = BTreeSet::new();
        let before = starting(&["shop_web"], &["shop_web", "start_link"]);
        // This version computes its port, so the code does not contain the id as a literal.
        let computed = starting(&[], &["shop_web", "start_link", "string", "shop_settings"]);
        assert_eq!(new_children(&before, &computed, &mut startable), none);
        assert_eq!(new_children(&computed, &before, &mut startable), none);
        let another = starting(&[], &["shop_web", "start_link", "shop_cache"]);
        assert_eq!(
            new_children(&computed, &another, &mut startable),
            BTreeSet::from(["shop_cache".to_owned()])
        );
        let written = starting(&["shop_web", "shop_routes"], &["shop_web", "start_link"]);
        assert_eq!(
            new_children(&before, &written, &mut startable),
            BTreeSet::from(["shop_routes".to_owned()])
        );
    }
}

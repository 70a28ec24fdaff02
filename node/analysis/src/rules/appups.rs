//! Checks the instructions from appups against what has actually changed.
//!
//! OTP gives a supervisor its new specification without starting or stopping any children, and does not run an
//! application's `start/2` again. Only explicit instructions start and stop processes.

use super::loading::conversion;
use crate::diff::applications::ApplicationChange;
use crate::diff::kind::ChangeKind;
use crate::diff::modules::ChangedModule;
use crate::diff::supervisors::{Children, SupervisorChange};
use crate::libraries::{CallSet, LIBRARIES};
use crate::releases::{Program, Programs};
use relupd_release::relup::{CodeChange, Instruction, RelupScript};
use relupd_release::terms::Term;
use relupd_release::verdict::RestartCause;
use std::collections::BTreeSet;

/// The changed modules that the script does not load, and those that it updates although they cannot convert their state.
pub(crate) fn omitted_modules(
    script: &RelupScript,
    programs: Programs<'_>,
    modules: &[&ChangedModule<'_>],
) -> Vec<RestartCause> {
    let replaced = script.replaced_modules();
    let mut causes = Vec::new();
    for module in modules {
        if !module.is_removed && !module.is_rebuilt() && !replaced.contains(module.name) {
            causes.push(RestartCause::NotLoaded { module: module.name.to_owned() });
        }
    }
    for (module, direction) in script.converted_modules() {
        let newer = if direction == CodeChange::Up { programs.to } else { programs.from };
        // For a supervisor, OTP calls `init/1` instead.
        if newer.interface(module).is_some_and(|one| !one.has_code_change() && !one.supervises()) {
            causes.push(RestartCause::NoCodeChange { module: module.to_owned() });
        }
    }
    causes
}

/// The modules for which the script runs a `code_change` that was written for this pair of versions.
pub(crate) fn converted_modules(
    script: &RelupScript,
    newer: &Program<'_>,
    modules: &[&ChangedModule<'_>],
) -> BTreeSet<String> {
    let converted =
        modules.iter().filter(|module| updates(script, module) && conversion(module, newer).is_some());
    converted.map(|module| module.name.to_owned()).collect()
}

/// The modules that the script certainly does no more than load. A script that applies a function may do anything.
pub(crate) fn merely_loaded<'a>(
    script: &RelupScript,
    modules: impl IntoIterator<Item = &'a ChangedModule<'a>>,
) -> Vec<&'a ChangedModule<'a>> {
    if !script.applied_functions().is_empty() {
        return Vec::new();
    }
    modules.into_iter().filter(|module| !updates(script, module)).collect()
}

fn updates(script: &RelupScript, module: &ChangedModule<'_>) -> bool {
    script.converted_modules().any(|(name, _)| name == module.name)
}

/// The applications and children that a restart would start or stop, but the script does not.
pub(crate) fn omitted_processes(
    script: &RelupScript,
    applications: &[ApplicationChange],
    supervisors: &[SupervisorChange],
) -> Vec<RestartCause> {
    let mut causes =
        Vec::from_iter(applications.iter().filter_map(|change| omitted_application(script, change)));
    if !script.handles_children() {
        let remaining = supervisors.iter().filter(|change| !restarts(script, change.application.as_str()));
        causes.extend(remaining.filter_map(omitted_children));
    }
    causes
}

/// The applications that the script stops and starts again.
pub(crate) fn restarted_applications(
    script: &RelupScript,
    applications: &[ApplicationChange],
) -> Vec<RestartCause> {
    let restarted = applications
        .iter()
        .filter(|one| one.change == ChangeKind::Changed && restarts(script, one.name.as_str()));
    restarted.map(|one| RestartCause::RestartsApplication { name: one.name.to_string() }).collect()
}

fn restarts(script: &RelupScript, application: &str) -> bool {
    applies_to(script, &LIBRARIES.applications.stopping, application)
        && applies_to(script, &LIBRARIES.applications.starting, application)
}

/// Whether the script makes one of these calls with this application as the first argument.
fn applies_to(script: &RelupScript, calls: &CallSet, application: &str) -> bool {
    script.instructions.iter().any(|instruction| {
        let Instruction::Apply { module, function, arguments: Term::List(arguments) } = instruction else {
            return false;
        };
        calls.matches(module, function, arguments.len() as u64)
            && arguments.first().and_then(Term::as_atom) == Some(application)
    })
}

fn omitted_application(script: &RelupScript, change: &ApplicationChange) -> Option<RestartCause> {
    let name = change.name.as_str();
    let (verb, calls) = match change.change {
        ChangeKind::Added => ("start", &LIBRARIES.applications.starting),
        ChangeKind::Removed => ("stop", &LIBRARIES.applications.stopping),
        ChangeKind::Changed => return None,
    };
    if !change.is_started || applies_to(script, calls, name) {
        return None;
    }
    let change = format!("application {name}: the relup does not {verb} it");
    Some(RestartCause::Processes { change, is_certain: true })
}

fn omitted_children(change: &SupervisorChange) -> Option<RestartCause> {
    let module = &change.module;
    let (subject, function, why) = if change.is_application {
        (format!("processes started by {module}"), "start/2", "its start/2 does not run again")
    } else {
        (
            format!("children of {module}"),
            "init/1",
            "OTP updates the child specs but does not start or stop children",
        )
    };
    let uncertain = |why: &str| RestartCause::Processes {
        change: format!("{subject} may differ: {why}"),
        is_certain: false,
    };
    match &change.children {
        Children::SameInit => None,
        Children::Undetermined => Some(uncertain("compiled by an unsupported OTP version")),
        Children::Change { added, removed } if added.is_empty() && removed.is_empty() => {
            Some(uncertain(&format!("its {function} changed")))
        }
        Children::Change { added, removed } => {
            let mut ids = Vec::from_iter(added.iter().map(|id| format!("+{id}")));
            ids.extend(removed.iter().map(|id| format!("-{id}")));
            Some(RestartCause::Processes {
                change: format!("{subject} ({}): {why}", ids.join(", ")),
                is_certain: true,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        omitted_processes(&script, applications, supervisors)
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
}

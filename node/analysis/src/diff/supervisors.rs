//! Compares the children that supervisors and application callback modules name in their code.

use super::library_modules::ModuleChange;
use crate::beam::{Beam, StartFunction};
use crate::libraries::LIBRARIES;
use crate::releases::Programs;
use relupd_release::ApplicationName;
use relupd_release::function::source_name;
use std::collections::BTreeSet;

/// A changed supervisor or application callback module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisorChange {
    pub application: ApplicationName,
    pub module: String,
    /// Whether the module is an application callback module rather than a supervisor.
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

/// The supervisors and application callback modules among these modules.
pub(crate) fn compare(programs: Programs<'_>, modules: &[ModuleChange]) -> Vec<SupervisorChange> {
    let mut changes = Vec::new();
    for module in modules {
        let [Some(before), Some(after)] = &module.beams else { continue };
        let is_supervisor = before.interface.is_supervisor() || after.interface.is_supervisor();
        if is_supervisor || after.interface.is_application() {
            changes.push(SupervisorChange {
                application: module.application.clone(),
                module: module.module.clone(),
                is_application: !is_supervisor,
                children: compare_children(programs, before, after),
            });
        }
    }
    changes
}

/// `adds child A, removes child B`, if the code of this supervisor or application callback module names them.
pub(crate) fn describe_changed_children(programs: Programs<'_>, module: &str) -> Option<String> {
    let before = programs.from.library_beam(module)?;
    let after = programs.to.library_beam(module)?;
    describe(&compare_children(programs, &before, &after))
}

fn describe(children: &Children) -> Option<String> {
    let Children::Change { added, removed } = children else { return None };
    let mut parts = Vec::from_iter(added.iter().map(|id| format!("adds child {}", source_name(id))));
    parts.extend(removed.iter().map(|id| format!("removes child {}", source_name(id))));
    if parts.is_empty() { None } else { Some(parts.join(", ")) }
}

fn compare_children(programs: Programs<'_>, before: &Beam, after: &Beam) -> Children {
    let (Some(old), Some(new)) = (&before.starts, &after.starts) else { return Children::Undetermined };
    if old.code == new.code {
        return Children::SameInit;
    }
    let can_be_child = |name: &str| can_be_child(programs, name);
    Children::Change {
        added: new_children(old, new, can_be_child),
        removed: new_children(new, old, can_be_child),
    }
}

/// The children that `new` has and `old` never mentions. They are identified by id or, failing that, by module: the
/// code contains no literal ids when arguments are computed.
fn new_children(
    old: &StartFunction,
    new: &StartFunction,
    can_be_child: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let is_new = |name: &&String| !old.children.contains(*name) && !old.names.contains(*name);
    let ids = BTreeSet::from_iter(new.children.iter().filter(is_new).cloned());
    if !ids.is_empty() {
        return ids;
    }
    new.names.iter().filter(is_new).filter(|name| can_be_child(name)).cloned().collect()
}

/// Whether an atom in a supervisor's code is a child's module. Not every module name is: `supervisor` is also a child
/// type, and `shop` may be the application whose parameter is read.
fn can_be_child(programs: Programs<'_>, name: &str) -> bool {
    let [old_application, new_application] = programs
        .both()
        .map(|program| program.library_file(name).map(|(application, _)| application.as_str()));
    let Some(application) = new_application.or(old_application) else { return false };
    let names_an_existing_application = old_application.is_some() && new_application == Some(name);
    if LIBRARIES.applications.without_children.contains(application) || names_an_existing_application {
        return false;
    }
    programs
        .both()
        .iter()
        .filter_map(|program| program.library_beam(name))
        .any(|beam| beam.interface.can_be_child())
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::Digest;

    #[test]
    fn children_are_named_as_in_the_source() {
        let added = ["Elixir.Shop.Cache".to_owned()].into();
        let removed = ["cart".to_owned()].into();
        let words = describe(&Children::Change { added, removed });
        assert_eq!(words.unwrap(), "adds child Shop.Cache, removes child cart");
        assert_eq!(describe(&Children::Change { added: BTreeSet::new(), removed: BTreeSet::new() }), None);
    }

    fn starting(children: &[&str], names: &[&str]) -> StartFunction {
        let all = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        StartFunction { code: Digest::of(b""), children: all(children), names: all(names) }
    }

    #[test]
    fn a_child_is_new_only_if_it_was_not_mentioned_before() {
        let startable = |name: &str| ["shop_web", "shop_cache"].contains(&name);
        let none = BTreeSet::new();
        let before = starting(&["shop_web"], &["shop_web", "start_link"]);
        // This version computes its port, so the code does not contain the id as a literal.
        let computed = starting(&[], &["shop_web", "start_link", "string", "shop_settings"]);
        assert_eq!(new_children(&before, &computed, startable), none);
        assert_eq!(new_children(&computed, &before, startable), none);
        let another = starting(&[], &["shop_web", "start_link", "shop_cache"]);
        assert_eq!(new_children(&computed, &another, startable), BTreeSet::from(["shop_cache".to_owned()]));
        let written = starting(&["shop_web", "shop_routes"], &["shop_web", "start_link"]);
        assert_eq!(new_children(&before, &written, startable), BTreeSet::from(["shop_routes".to_owned()]));
    }
}

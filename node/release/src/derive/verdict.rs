//! Decides between a hot upgrade and a restart.

use super::changes::{Changes, Load};
use super::observation::{Holder, Observation};
use super::shapes::ShapeChange;
use super::startup::StartupChange;
use crate::beam::source_name;
use std::collections::BTreeSet;
use std::fmt;

/// The number of reasons, or of things that were not inspected, that a verdict spells out.
const MAX_LISTED: usize = 3;

/// The team's own judgement, from the app's spec.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'p> {
    /// Named as in the source.
    pub safe_modules: &'p BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Hot(HotUpgrade),
    /// The most specific reasons come first.
    Restart(Vec<String>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotUpgrade {
    /// Rebuilt modules that stay loaded, because replacing them would disturb something and change nothing.
    pub kept: BTreeSet<String>,
    /// What it does, such as `4 modules`.
    summary: Vec<String>,
    not_inspected: Vec<String>,
}

impl Verdict {
    /// `seen` is `None` if no VM runs the old release.
    #[must_use]
    pub fn of(changes: &Changes, seen: Option<&Observation>, policy: Policy<'_>) -> Self {
        let nothing = Observation::default();
        let judge = Judge { changes, seen: seen.unwrap_or(&nothing), is_observed: seen.is_some(), policy };
        let kept =
            changes.loads.iter().filter(|load| judge.keeps(load)).map(|load| load.module.clone()).collect();
        let certain = changes
            .restart
            .iter()
            .filter(|reason| !reason.module.as_ref().is_some_and(|one| judge.is_safe(one)));
        let mut reasons: Vec<String> = certain.map(|reason| reason.description.clone()).collect();
        reasons.extend(judge.shapes());
        reasons.extend(changes.startup.iter().filter_map(|change| judge.startup(change)));
        let unconvertible = changes
            .conversions
            .intersection(&judge.seen.unconvertible)
            .filter(|module| !changes.by_appup.contains(*module));
        reasons.extend(unconvertible.map(|module| {
            format!("code_change of {} changed, but its process is not a generic server", source_name(module))
        }));
        reasons.extend(judge.code_in_use(&kept));
        let mut listed = BTreeSet::new();
        reasons.retain(|reason| listed.insert(reason.clone()));
        match reasons.is_empty() {
            true => Self::Hot(HotUpgrade {
                summary: judge.summary(&kept),
                not_inspected: judge.not_inspected(),
                kept,
            }),
            false => Self::Restart(reasons),
        }
    }

    /// The verdict without its first word.
    #[must_use]
    pub fn details(&self) -> String {
        match self {
            Self::Restart(reasons) => first_few(reasons, "; "),
            Self::Hot(hot) if hot.not_inspected.is_empty() => hot.summary.join(", "),
            Self::Hot(hot) => {
                format!("{}; not inspected: {}", hot.summary.join(", "), first_few(&hot.not_inspected, ", "))
            }
        }
    }
}

/// `hot: 4 modules, 1 protocol`, or `restart: struct Shop.Cart gained :adds, and 212 processes hold one`.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if matches!(self, Self::Hot(_)) { "hot" } else { "restart" }, self.details())
    }
}

/// Why a hand-written relup would leave a process with a state that its new code cannot use. `None` if it would not.
/// Values in tables do not count, because an appup can convert those with `apply`.
#[must_use]
pub fn unconverted_state(changes: &Changes, seen: &Observation, policy: Policy<'_>) -> Option<String> {
    let in_states =
        seen.shapes.iter().filter(|held| matches!(held.holder, Holder::State(_))).cloned().collect();
    let seen = &Observation { shapes: in_states, ..Observation::default() };
    let reasons = Judge { changes, seen, is_observed: true, policy }.shapes();
    (!reasons.is_empty()).then(|| first_few(&reasons, "; "))
}

struct Judge<'j> {
    changes: &'j Changes,
    seen: &'j Observation,
    is_observed: bool,
    policy: Policy<'j>,
}

impl Judge<'_> {
    fn is_safe(&self, module: &str) -> bool {
        self.policy.safe_modules.contains(source_name(module)) || self.policy.safe_modules.contains(module)
    }

    fn keeps(&self, Load { module, is_rebuilt, has_on_load, .. }: &Load) -> bool {
        let Observation { loops, old_code, funs, .. } = self.seen;
        let is_in_use = loops.contains_key(module)
            || old_code.contains(module)
            || funs.iter().any(|fun| fun.module == *module);
        *is_rebuilt && (*has_on_load || is_in_use)
    }

    fn shapes(&self) -> Vec<String> {
        let shapes = self.changes.shapes.iter().enumerate();
        let unsafe_shapes =
            shapes.filter(|(_, change)| !change.modules.iter().all(|module| self.is_safe(module)));
        unsafe_shapes
            .filter_map(|(index, change)| {
                Some(format!("{}, and {}", change.description, self.holders(index, change)?))
            })
            .collect()
    }

    /// Who holds the shape and will not convert it, or who might.
    fn holders(&self, index: usize, change: &ShapeChange) -> Option<String> {
        let is_converted = |holder: &Holder| matches!(holder, Holder::State(module) if self.changes.conversions.contains(module));
        let held = self.seen.shapes.iter().filter(|held| held.shape == index && !is_converted(&held.holder));
        let uses = |module: &&String| {
            change.modules.contains(*module) || self.changes.struct_users.contains(*module)
        };
        let opaque =
            self.seen.opaque.keys().find(uses).map(|module| format!("a process in {}", source_name(module)));
        let unknown = opaque.or_else(|| self.seen.skipped.first().cloned().filter(|_| !change.is_local));
        holding(held.map(|held| (&held.holder, held.count)), "one")
            .or_else(|| unknown.map(|what| format!("{what} could not be inspected")))
            .or_else(|| (!self.is_observed).then(|| "the VM may hold one".to_owned()))
    }

    fn startup(&self, change: &StartupChange) -> Option<String> {
        let is_running = self.seen.processes.contains_key(&change.module);
        let is_restarted = change.is_restartable && self.seen.restarted.contains(&change.module);
        let matters = is_running || (change.runs_at_boot && !is_restarted) || !self.is_observed;
        let is_safe = self.is_safe(&change.module) || self.is_safe(&change.cause);
        (matters && !is_safe).then(|| change.description.clone())
    }

    fn code_in_use(&self, kept: &BTreeSet<String>) -> Vec<String> {
        let is_replaced = |module: &&String| !kept.contains(*module);
        let matters = |module: &&String| is_replaced(module) && !self.is_safe(module);
        let mut reasons = Vec::new();
        for (module, count) in self.seen.loops.iter().filter(|(module, _)| matters(module)) {
            let verb = if *count == 1 { "loops" } else { "loop" };
            reasons.push(format!("{} {verb} in {}, which changed", processes(*count), source_name(module)));
        }
        for module in self.seen.old_code.iter().filter(is_replaced) {
            reasons.push(format!("a process still runs an earlier version of {}", source_name(module)));
        }
        let modules: BTreeSet<_> = self.seen.funs.iter().map(|fun| &fun.module).filter(matters).collect();
        for module in modules {
            let load = self.changes.loads.iter().find(|load| load.module == *module);
            let funs = || self.seen.funs.iter().filter(|fun| fun.module == *module);
            let purged = funs().filter(|fun| fun.is_old || load.is_none());
            let changed = funs().filter(|fun| load.is_some_and(|load| load.changed_funs.contains(&fun.name)));
            let name = source_name(module);
            let purged = holding(
                purged.map(|fun| (&fun.holder, fun.count)),
                &format!("a fun of {name} that would be purged"),
            );
            let changed = holding(
                changed.map(|fun| (&fun.holder, fun.count)),
                &format!("a fun of {name} whose code changed"),
            );
            reasons.extend(purged.or(changed));
        }
        reasons
    }

    fn summary(&self, kept: &BTreeSet<String>) -> Vec<String> {
        let Changes { loads, removes, by_appup, conversions, has_new_assets, .. } = self.changes;
        let (protocols, modules): (Vec<_>, Vec<_>) =
            loads.iter().filter(|load| !kept.contains(&load.module)).partition(|load| load.is_protocol);
        let converted: u64 = conversions.iter().filter_map(|module| self.seen.processes.get(module)).sum();
        let parts = [
            Some(count((modules.len() + removes.len() + by_appup.len()) as u64, "module", "modules")),
            (!protocols.is_empty()).then(|| count(protocols.len() as u64, "protocol", "protocols")),
            has_new_assets.then(|| "the asset manifest".to_owned()),
            (converted > 0)
                .then(|| count(converted, "process converts its state", "processes convert their state")),
            (!self.changes.remounts.is_empty())
                .then(|| count(self.seen.views, "LiveView remounts", "LiveViews remount")),
        ];
        parts.into_iter().flatten().collect()
    }

    fn not_inspected(&self) -> Vec<String> {
        let Observation { opaque, skipped, unknown_children, .. } = self.seen;
        if !self.is_observed {
            return vec!["the VM".to_owned()];
        }
        let opaque =
            opaque.iter().map(|(module, count)| format!("{} in {}", processes(*count), source_name(module)));
        let unknown = unknown_children
            .iter()
            .map(|name| format!("{name} in `restart_children`, which no supervisor can restart"));
        unknown.chain(skipped.iter().cloned()).chain(opaque).collect()
    }
}

/// `212 processes hold WHAT`, or else the first other holder. `None` if there is no holder.
fn holding<'h>(holders: impl Iterator<Item = (&'h Holder, u64)>, what: &str) -> Option<String> {
    let (mut in_processes, mut other) = (0, None);
    for (holder, count) in holders {
        match holder {
            Holder::State(_) | Holder::Process => in_processes += count,
            Holder::Table(name) => other = other.or_else(|| Some(format!("ETS table {}", source_name(name)))),
            Holder::PersistentTerm => other = other.or_else(|| Some("a persistent term".to_owned())),
        }
    }
    match in_processes {
        0 => other.map(|holder| format!("{holder} holds {what}")),
        some => Some(format!("{} {what}", count(some, "process holds", "processes hold"))),
    }
}

fn processes(number: u64) -> String {
    count(number, "process", "processes")
}

fn count(number: u64, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

fn first_few(all: &[String], separator: &str) -> String {
    let (first, rest) = all.split_at(all.len().min(MAX_LISTED));
    let more = (!rest.is_empty()).then(|| format!("and {} more", rest.len()));
    first.iter().cloned().chain(more).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derive::{HeldFun, HeldShape, Shape};

    const CART: &str = "Elixir.Shop.Cart";

    fn load(module: &str) -> Load {
        Load {
            module: module.to_owned(),
            path: String::new(),
            previous: None,
            is_protocol: false,
            is_rebuilt: false,
            has_on_load: false,
            changed_funs: BTreeSet::new(),
        }
    }

    fn new_field() -> Changes {
        let shape = ShapeChange {
            shape: Shape::Struct { module: CART.to_owned(), keys: BTreeSet::new() },
            description: "struct Shop.Cart gained :adds".to_owned(),
            modules: [CART.to_owned()].into(),
            is_local: false,
            is_verifiable: true,
        };
        Changes { loads: vec![load(CART)], shapes: vec![shape], ..Changes::default() }
    }

    fn held_by(holder: Holder) -> Observation {
        Observation { shapes: vec![HeldShape { shape: 0, holder, count: 212 }], ..Observation::default() }
    }

    fn verdict(changes: &Changes, seen: Option<&Observation>, safe: &[&str]) -> String {
        let safe_modules = &safe.iter().map(|name| (*name).to_owned()).collect();
        Verdict::of(changes, seen, Policy { safe_modules }).to_string()
    }

    #[test]
    fn a_changed_shape_matters_if_it_is_held_or_might_be() {
        let (changes, held) = (new_field(), held_by(Holder::State(CART.to_owned())));
        assert_eq!(verdict(&changes, Some(&Observation::default()), &[]), "hot: 1 module");
        assert_eq!(
            verdict(&changes, Some(&held), &[]),
            "restart: struct Shop.Cart gained :adds, and 212 processes hold one"
        );
        assert_eq!(verdict(&changes, Some(&held), &["Shop.Cart"]), "hot: 1 module");
        let skipped = Observation { skipped: vec!["a table".to_owned()], ..Observation::default() };
        assert!(verdict(&changes, Some(&skipped), &[]).ends_with("and a table could not be inspected"));
        assert!(verdict(&changes, None, &[]).ends_with("and the VM may hold one"));
    }

    #[test]
    fn a_conversion_covers_only_the_state_of_its_own_module() {
        let changes = Changes { conversions: [CART.to_owned()].into(), ..new_field() };
        let is_hot = |holder| verdict(&changes, Some(&held_by(holder)), &[]).starts_with("hot");
        assert!(is_hot(Holder::State(CART.to_owned())));
        for elsewhere in
            [Holder::State("other".to_owned()), Holder::Process, Holder::Table("carts".to_owned())]
        {
            assert!(!is_hot(elsewhere));
        }
    }

    #[test]
    fn a_held_fun_matters_if_it_would_be_purged_unless_its_module_was_only_rebuilt() {
        let holds = |is_old| {
            let fun = HeldFun {
                module: CART.to_owned(),
                name: "f".to_owned(),
                is_old,
                holder: Holder::PersistentTerm,
                count: 1,
            };
            Observation { funs: vec![fun], ..Observation::default() }
        };
        let changes =
            |is_rebuilt| Changes { loads: vec![Load { is_rebuilt, ..load(CART) }], ..Changes::default() };
        assert_eq!(verdict(&changes(false), Some(&holds(false)), &[]), "hot: 1 module");
        let purged = "restart: a persistent term holds a fun of Shop.Cart that would be purged";
        assert_eq!(verdict(&changes(false), Some(&holds(true)), &[]), purged);
        assert_eq!(verdict(&changes(true), Some(&holds(true)), &[]), "hot: 0 modules");
    }
}

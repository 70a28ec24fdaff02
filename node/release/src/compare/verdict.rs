//! Decides between a hot upgrade and a restart.

use super::changes::{Changes, Load};
use super::inspection::{HeldFun, Holder, Inspection};
use super::reason::{Reason, RestartCause, count, first_few};
use super::shapes::ShapeChange;
use super::startup::StartupChange;
use crate::beam::source_name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeVerdict {
    /// Why the upgrade needs a restart, the most specific first. It is hot if there is no reason.
    pub reasons: Vec<Reason>,
    /// What a shipped relup leaves until the next boot.
    pub warnings: Vec<Reason>,
    pub is_shipped: bool,
    /// Rebuilt modules that stay loaded, because replacing them would disturb something and change nothing.
    pub kept: BTreeSet<String>,
    /// What a hot upgrade does, such as `4 modules`.
    summary: Vec<String>,
    not_inspected: Vec<String>,
    /// The names in `restart_children` that have no effect, in words. They may be why a reason remains.
    unknown_children: Vec<String>,
}

impl UpgradeVerdict {
    /// `seen` is `None` if no VM was inspected. `safe_modules` are from the app's spec, and named as in the source.
    #[must_use]
    pub fn of(changes: &Changes, seen: Option<&Inspection>, safe_modules: &BTreeSet<String>) -> Self {
        let nothing = Inspection::default();
        let judge = VerdictInputs {
            changes,
            seen: seen.unwrap_or(&nothing),
            is_inspected: seen.is_some(),
            safe_modules,
        };
        let kept =
            changes.loads.iter().filter(|load| judge.keeps(load)).map(|load| load.module.clone()).collect();
        let certain = changes
            .restart
            .iter()
            .filter(|reason| !reason.module.as_ref().is_some_and(|one| judge.is_safe(one)));
        let unconvertible = changes
            .conversions
            .intersection(&judge.seen.unconvertible)
            .filter(|module| !changes.by_appup.contains(*module));
        let found =
            (changes.shapes.iter().enumerate().filter_map(|(index, change)| judge.shape(index, change)))
                .chain(changes.startup.iter().filter_map(|change| judge.missed(change)))
                .chain(unconvertible.map(|module| RestartCause::Unconvertible { module: module.clone() }))
                .chain(judge.code_in_use(&kept));
        Self {
            reasons: distinct(certain.cloned().chain(found.map(Reason::from))),
            warnings: distinct(changes.warnings.iter().cloned()),
            is_shipped: changes.is_shipped,
            summary: judge.summary(&kept),
            not_inspected: judge.not_inspected(),
            unknown_children: judge.unknown_children().collect(),
            kept,
        }
    }

    /// The verdict on a VM that cannot be inspected because of `cause`.
    #[must_use]
    pub fn without_vm(changes: &Changes, cause: RestartCause, safe_modules: &BTreeSet<String>) -> Self {
        let mut verdict = Self::of(changes, None, safe_modules);
        verdict.reasons.retain(|reason| changes.restart.contains(reason));
        verdict.reasons.insert(0, cause.into());
        verdict
    }

    #[must_use]
    pub const fn is_hot(&self) -> bool {
        self.reasons.is_empty()
    }

    /// The verdict in one line, without its first word.
    #[must_use]
    pub fn details(&self) -> String {
        match (self.is_hot(), self.summary.join(", ")) {
            (false, _) => {
                let reasons = first_few(self.reasons.iter().map(|reason| &reason.description), "; ");
                match self.unknown_children.is_empty() {
                    true => reasons,
                    false => format!("{reasons}; ignored: {}", first_few(&self.unknown_children, ", ")),
                }
            }
            (true, summary) if self.not_inspected.is_empty() => summary,
            (true, summary) => format!("{summary}; not inspected: {}", first_few(&self.not_inspected, ", ")),
        }
    }
}

/// `hot: 4 modules, 1 protocol`, or `restart: struct Shop.Cart gained :adds, and 212 processes hold one`.
impl fmt::Display for UpgradeVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if self.is_hot() { "hot" } else { "restart" }, self.details())
    }
}

struct VerdictInputs<'j> {
    changes: &'j Changes,
    seen: &'j Inspection,
    is_inspected: bool,
    safe_modules: &'j BTreeSet<String>,
}

impl VerdictInputs<'_> {
    fn is_safe(&self, module: &str) -> bool {
        self.safe_modules.contains(source_name(module)) || self.safe_modules.contains(module)
    }

    fn keeps(&self, Load { module, is_rebuilt, has_on_load, .. }: &Load) -> bool {
        let Inspection { loops, old_code, funs, .. } = self.seen;
        let is_in_use = loops.contains_key(module)
            || old_code.contains(module)
            || funs.iter().any(|fun| fun.module == *module);
        *is_rebuilt && (*has_on_load || is_in_use)
    }

    /// A changed shape matters if something holds it and will not convert it, or might hold it. An appup can convert any
    /// value with `apply`, so for a shipped relup only the states of generic servers count.
    fn shape(&self, index: usize, change: &ShapeChange) -> Option<RestartCause> {
        let Changes { conversions, struct_users, is_shipped, .. } = self.changes;
        let counts = |holder: &Holder| match holder {
            Holder::State(module) => !conversions.contains(module),
            _ => !is_shipped,
        };
        let held = self.seen.shapes.iter().filter(|held| held.shape == index && counts(&held.holder));
        let holders = by_holder(held.map(|held| (&held.holder, held.count)));
        let uses = |module: &&String| change.modules.contains(*module) || struct_users.contains(*module);
        let opaque =
            self.seen.opaque.keys().find(uses).map(|module| format!("a process in {}", source_name(module)));
        let skipped = opaque.or_else(|| self.seen.skipped.first().cloned().filter(|_| !change.is_local));
        let is_held = !holders.is_empty() || (!is_shipped && (skipped.is_some() || !self.is_inspected));
        let modules = Vec::from_iter(change.modules.iter().cloned());
        (is_held && !modules.iter().all(|module| self.is_safe(module))).then(|| RestartCause::Shape {
            change: change.description.clone(),
            modules,
            holders,
            skipped: skipped.filter(|_| !is_shipped),
        })
    }

    fn missed(&self, change: &StartupChange) -> Option<RestartCause> {
        let is_running = self.seen.processes.contains_key(&change.module);
        let is_restarted = change.is_restartable && self.seen.restarted.contains(&change.module);
        let matters = is_running || (change.runs_at_boot && !is_restarted) || !self.is_inspected;
        // `restart_children` cannot help if the process has exited, or if the VM attributes it to another module.
        let is_restartable = change.is_restartable && (is_running || !self.is_inspected);
        (matters && !self.is_safe(&change.module) && !self.is_safe(&change.cause))
            .then(|| StartupChange { is_restartable, ..change.clone() }.to_cause())
    }

    fn code_in_use(&self, kept: &BTreeSet<String>) -> Vec<RestartCause> {
        let is_replaced = |module: &&String| !kept.contains(*module);
        let matters = |module: &&String| is_replaced(module) && !self.is_safe(module);
        let loops = self.seen.loops.iter().filter(|(module, _)| matters(module));
        let mut causes = Vec::from_iter(
            loops.map(|(module, &processes)| RestartCause::Loop { module: module.clone(), processes }),
        );
        causes.extend(
            self.seen
                .old_code
                .iter()
                .filter(is_replaced)
                .map(|module| RestartCause::OldCode { module: module.clone() }),
        );
        for module in BTreeSet::from_iter(self.seen.funs.iter().map(|fun| &fun.module).filter(matters)) {
            let load = self.changes.loads.iter().find(|load| load.module == *module);
            let held = |is_purged, is_affected: &dyn Fn(&HeldFun) -> bool| {
                let funs = self.seen.funs.iter().filter(|fun| fun.module == *module && is_affected(fun));
                let holders = by_holder(funs.map(|fun| (&fun.holder, fun.count)));
                (!holders.is_empty()).then(|| RestartCause::Fun {
                    module: module.clone(),
                    is_purged,
                    holders,
                })
            };
            let purged = held(true, &|fun| fun.is_old || load.is_none());
            causes.extend(purged.or_else(|| {
                held(false, &|fun| load.is_some_and(|load| load.changed_funs.contains(&fun.name)))
            }));
        }
        causes
    }

    fn summary(&self, kept: &BTreeSet<String>) -> Vec<String> {
        let Changes { loads, removes, by_appup, conversions, has_new_assets, is_shipped, .. } = self.changes;
        let by = if *is_shipped { " by the release's own relup" } else { "" };
        let (protocols, modules): (Vec<_>, Vec<_>) =
            loads.iter().filter(|load| !kept.contains(&load.module)).partition(|load| load.is_protocol);
        let converted: u64 = conversions.iter().filter_map(|module| self.seen.processes.get(module)).sum();
        let parts = [
            Some(count((modules.len() + removes.len() + by_appup.len()) as u64, "module", "modules") + by),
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
        let Inspection { opaque, skipped, .. } = self.seen;
        if !self.is_inspected {
            return vec!["the VM".to_owned()];
        }
        let opaque = opaque.iter().map(|(module, number)| {
            format!("{} in {}", count(*number, "process", "processes"), source_name(module))
        });
        self.unknown_children().chain(skipped.iter().cloned()).chain(opaque).collect()
    }

    fn unknown_children(&self) -> impl Iterator<Item = String> {
        let names = self.seen.unknown_children.iter();
        names.map(|name| format!("{name} in `restart_children`, which no supervisor can restart"))
    }
}

fn by_holder<'h>(held: impl Iterator<Item = (&'h Holder, u64)>) -> Vec<(Holder, u64)> {
    let mut counts = BTreeMap::<_, u64>::new();
    held.for_each(|(holder, count)| *counts.entry(holder.clone()).or_default() += count);
    counts.into_iter().collect()
}

fn distinct(reasons: impl Iterator<Item = Reason>) -> Vec<Reason> {
    let mut listed = BTreeSet::new();
    reasons.filter(|reason| listed.insert(reason.description.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::{HeldShape, Shape, StartupSubject};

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

    fn held_by(holder: Holder) -> Inspection {
        Inspection { shapes: vec![HeldShape { shape: 0, holder, count: 212 }], ..Inspection::default() }
    }

    fn verdict(changes: &Changes, seen: Option<&Inspection>, safe: &[&str]) -> String {
        let safe_modules = &safe.iter().map(|name| (*name).to_owned()).collect();
        UpgradeVerdict::of(changes, seen, safe_modules).to_string()
    }

    #[test]
    fn a_changed_shape_matters_if_it_is_held_or_might_be() {
        let (changes, held) = (new_field(), held_by(Holder::State(CART.to_owned())));
        assert_eq!(verdict(&changes, Some(&Inspection::default()), &[]), "hot: 1 module");
        assert_eq!(
            verdict(&changes, Some(&held), &[]),
            "restart: struct Shop.Cart gained :adds, and 212 processes hold one"
        );
        assert_eq!(verdict(&changes, Some(&held), &["Shop.Cart"]), "hot: 1 module");
        let skipped = Inspection { skipped: vec!["a table".to_owned()], ..Inspection::default() };
        assert!(verdict(&changes, Some(&skipped), &[]).ends_with("and a table could not be inspected"));
        assert!(verdict(&changes, None, &[]).ends_with("and the VM may hold one"));
    }

    #[test]
    fn a_shipped_relup_is_trusted_with_everything_but_the_states_that_it_does_not_convert() {
        let changes = Changes { is_shipped: true, ..new_field() };
        let is_hot = |seen| UpgradeVerdict::of(&changes, seen, &BTreeSet::new()).is_hot();
        let (in_table, in_state) =
            (held_by(Holder::Table("carts".to_owned())), held_by(Holder::State(CART.to_owned())));
        assert_eq!([None, Some(&in_table), Some(&in_state)].map(is_hot), [true, true, false]);
    }

    #[test]
    fn a_verdict_keeps_the_reasons_that_do_not_fit_in_its_line() {
        let added = |name: &str| RestartCause::Application { name: name.to_owned(), is_added: true }.into();
        let changes = Changes { restart: ["a", "b", "c"].map(added).into(), ..new_field() };
        let verdict =
            UpgradeVerdict::of(&changes, Some(&held_by(Holder::State(CART.to_owned()))), &BTreeSet::new());
        assert!(verdict.to_string().ends_with("application c was added; and 1 more"), "{verdict}");
        let cause = &verdict.reasons[3].cause;
        assert_eq!(cause.holders(), ["the state of 212 processes of Shop.Cart"]);
        assert!(cause.remedy().unwrap().starts_with("convert the state in code_change of Shop.Cart"));
        let down = UpgradeVerdict::without_vm(&changes, RestartCause::NotRunning, &BTreeSet::new());
        assert_eq!(
            (&down.reasons[0].cause, &down.reasons[1..]),
            (&RestartCause::NotRunning, &changes.restart[..])
        );
    }

    #[test]
    fn a_remedy_for_start_up_code_names_only_what_would_work() {
        let offered = |subject, is_running: bool| {
            let change = StartupChange {
                module: CART.to_owned(),
                cause: CART.to_owned(),
                description: String::new(),
                runs_at_boot: true,
                is_restartable: true,
                path: Vec::new(),
                lacks_downgrade: false,
                subject,
            };
            let changes = Changes { startup: vec![change], ..Changes::default() };
            let processes = BTreeMap::from_iter(is_running.then(|| (CART.to_owned(), 1)));
            let seen = Inspection { processes, ..Inspection::default() };
            let verdict = UpgradeVerdict::of(&changes, Some(&seen), &BTreeSet::new());
            let remedy = verdict.reasons[0].cause.remedy().unwrap();
            ["restart_children", "appup", "safe_modules"].map(|setting| remedy.contains(setting))
        };
        assert_eq!(offered(StartupSubject::Code, true), [true, false, true]);
        assert_eq!(offered(StartupSubject::Code, false), [false, true, true]);
        assert_eq!(offered(StartupSubject::File, false), [false, false, true]);
        assert_eq!(offered(StartupSubject::Children, true), [true, true, false]);
    }

    #[test]
    fn a_restart_names_the_key_of_a_persistent_term_and_the_children_that_are_ignored() {
        let held = held_by(Holder::PersistentKey("{Shop, _}".to_owned()));
        let seen = Inspection { unknown_children: vec!["Shop.Typo".to_owned()], ..held };
        assert_eq!(
            verdict(&new_field(), Some(&seen), &[]),
            "restart: struct Shop.Cart gained :adds, and persistent term {Shop, _} holds one; \
             ignored: Shop.Typo in `restart_children`, which no supervisor can restart"
        );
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
            Inspection { funs: vec![fun], ..Inspection::default() }
        };
        let changes =
            |is_rebuilt| Changes { loads: vec![Load { is_rebuilt, ..load(CART) }], ..Changes::default() };
        assert_eq!(verdict(&changes(false), Some(&holds(false)), &[]), "hot: 1 module");
        let purged = "restart: a persistent term holds a fun of Shop.Cart that would be purged";
        assert_eq!(verdict(&changes(false), Some(&holds(true)), &[]), purged);
        assert_eq!(verdict(&changes(true), Some(&holds(true)), &[]), "hot: 0 modules");
    }
}

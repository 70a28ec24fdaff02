//! Finds the values and the code in a VM that conflict with a change.

use crate::beam::source_name;
use crate::diff::modules::Funs;
use crate::relup::changes::Changes;
use crate::rules::shapes::declared::{Shape, ShapeChange};
use crate::verdict::inspection::{HeldFun, Inspection};
use crate::verdict::missed_startup::VerdictInputs;
use relupd_release::verdict::Holder;
use relupd_release::verdict::RestartCause;
use std::collections::{BTreeMap, BTreeSet};

impl VerdictInputs<'_> {
    /// The first of these places that belongs to something near one of the modules.
    fn place_near<'m>(
        &self,
        places: &BTreeMap<String, String>,
        modules: impl IntoIterator<Item = &'m String>,
    ) -> Option<String> {
        let near = |module| self.changes.near.get(module).into_iter().flatten().chain([module]);
        modules.into_iter().flat_map(near).find_map(|name| places.get(name)).cloned()
    }

    /// A changed shape matters if something holds it and will not convert it, or might hold it. An appup can convert any
    /// value with `apply`, so for a shipped relup only the states of generic servers count.
    pub(crate) fn shape(&self, index: usize, change: &ShapeChange) -> Option<RestartCause> {
        let Changes { conversions, is_shipped, .. } = self.changes;
        let counts = |holder: &Holder| match holder {
            Holder::State(module) => !conversions.contains(module),
            _ => !is_shipped,
        };
        let held = self.seen.shapes.iter().filter(|held| held.shape == index && counts(&held.holder));
        let holders = by_holder(held.map(|held| (&held.holder, held.count)));
        let skipped = self.not_searched_for(index, change);
        // Most changes leave some atom or name behind. Without a VM, only the likelier faults count.
        let is_suspected = !self.is_inspected && index < self.changes.shapes.len();
        let is_held = !holders.is_empty() || (!is_shipped && (skipped.is_some() || is_suspected));
        (is_held && !change.is_accepted(self.accepted)).then(|| RestartCause::Shape {
            change: change.description.clone(),
            noun: change.shape.noun().to_owned(),
            modules: change.modules.iter().cloned().collect(),
            holders,
            skipped: skipped.filter(|_| !is_shipped),
        })
    }

    /// Something that may hold this shape, and that was not searched.
    fn not_searched_for(&self, index: usize, change: &ShapeChange) -> Option<String> {
        let Inspection { opaque, skipped, unsearched, is_thorough, .. } = self.seen;
        let is_declared = index < self.changes.shapes.len();
        if matches!(change.shape, Shape::Stored { .. }) || (!is_declared && !is_thorough) {
            return None;
        }
        let uses = |module: &&String| {
            change.modules.contains(*module) || (is_declared && self.changes.struct_users.contains(*module))
        };
        let opaque = opaque.keys().find(uses).filter(|_| !change.shape.is_reference());
        opaque.map(|module| format!("a process in {}", source_name(module))).or_else(|| {
            match change.is_local || change.shape.is_reference() {
                true => self.place_near(unsearched, &change.modules),
                false => skipped.first().cloned(),
            }
        })
    }

    /// A place that may hold a fun of this module, which has changed or would be purged.
    fn hidden_fun(&self, module: &String, funs: Funs) -> Option<RestartCause> {
        let Inspection { stack_funs, closures, unsearched, with_old_funs, .. } = self.seen;
        let is_purged = with_old_funs.contains(module);
        let on_a_stack = stack_funs.get(module).cloned();
        let elsewhere =
            || self.place_near(closures, [module]).or_else(|| self.place_near(unsearched, [module]));
        let place = on_a_stack.or_else(|| elsewhere().filter(|_| funs.kept_one_changed || is_purged))?;
        Some(RestartCause::HiddenFun { module: module.clone(), place })
    }

    pub(crate) fn code_in_use(&self, kept: &BTreeSet<String>) -> Vec<RestartCause> {
        let is_replaced = |module: &&String| !kept.contains(*module);
        let matters = |module: &&String| is_replaced(module) && !self.accepted.is_safe(module);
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
        let loads = self
            .changes
            .loads
            .iter()
            .filter(|load| matters(&&load.module) && !self.seen.loops.contains_key(&load.module));
        causes.extend(loads.filter_map(|load| self.hidden_fun(&load.module, load.funs?)));
        causes
    }
}

fn by_holder<'h>(held: impl Iterator<Item = (&'h Holder, u64)>) -> Vec<(Holder, u64)> {
    let mut counts = BTreeMap::<_, u64>::new();
    held.for_each(|(holder, count)| *counts.entry(holder.clone()).or_default() += count);
    counts.into_iter().collect()
}

//! Recognizes a read through a cache: a function that looks a key up, and otherwise computes, stores and returns the value.
//!
//! Its entries are the same whoever asks, and for whichever keys. So they are outdated only if the computation changes.
//! That does not hold if other code can see which entries exist, as in a table of sessions.

use super::code::Code;
use super::taint::Taint;
use crate::beam::{Site, Target, Trace};
use crate::libraries::Effect;
use std::slice;

/// If the site at the index `write` fills a cache, the part of its function's taint that does not matter to it: whether the
/// function is called, and with which key.
pub(super) fn irrelevant_taint(
    code: &Code<'_>,
    module: &[Trace],
    function: &Trace,
    write: usize,
) -> Option<Taint> {
    let lookup = lookup_before(code, module, function, write)?;
    if !is_the_only_read(code, module, &function.id.module, lookup) {
        return None;
    }
    let key_parameters = lookup.arguments.iter().flat_map(|argument| argument.known.parameters());
    Some(key_parameters.map(Taint::argument).fold(Taint::CONTROL, Taint::or))
}

/// The lookup whose missing entry the site at the index `write` fills in.
fn lookup_before<'f>(
    code: &Code<'_>,
    module: &[Trace],
    function: &'f Trace,
    write: usize,
) -> Option<&'f Site> {
    let site = &function.sites[write];
    if !has_only_effect(code, module, site, &[Effect::Table, Effect::Term]) {
        return None;
    }
    let returned = function.sites_behind([&function.result], |_| true);
    let stored = function.sites_behind(&site.arguments, |_| true);
    // A counter also reads before it writes, but it stores what it has read.
    let is_lookup = |index: &usize| {
        has_only_effect(code, module, &function.sites[*index], &[Effect::Read])
            && returned.contains(index)
            && !stored.contains(index)
    };
    let lookup = &function.sites[site.condition.sites().find(is_lookup)?];
    let of_the_key = function.sites_behind(&lookup.arguments, |_| true);
    let computes_the_value = |index: &usize| function.sites[*index].is_call && !of_the_key.contains(index);
    let returns_what_it_stores = stored.intersection(&returned).any(computes_the_value);
    if returns_what_it_stores { Some(lookup) } else { None }
}

/// Whether `lookup`, a site in the module `owner`, is the only code that reads its store.
fn is_the_only_read(code: &Code<'_>, module: &[Trace], owner: &str, lookup: &Site) -> bool {
    let mut store = lookup.store_name();
    // If a helper does the reading, it has to be private, and to have no other caller.
    if let Target::Local(helper) = lookup.target {
        let Trace { id, sites, .. } = &module[helper];
        let uses =
            module.iter().flat_map(|function| &function.sites).filter(|site| site.target == lookup.target);
        if uses.count() > 1 || code.analyzed_module(owner).is_none_or(|one| one.exports(&id.name, id.arity)) {
            return false;
        }
        store = sites.iter().find(|site| code.reads_a_store(site)).and_then(Site::store_name);
    }
    code.readers_of_store(owner, store).len() == 1
}

/// Whether a call has one of these effects and no other, itself or through a function of the same module.
fn has_only_effect(code: &Code<'_>, module: &[Trace], call: &Site, wanted: &[Effect]) -> bool {
    let sites = match call.target {
        Target::Local(helper) => module[helper].sites.as_slice(),
        _ => slice::from_ref(call),
    };
    let effects = sites.iter().filter(|site| site.is_call).map(|site| code.effect_of(site));
    let effects = Vec::from_iter(effects.filter(|effect| *effect != Some(Effect::None)));
    call.is_call && matches!(effects.as_slice(), [Some(effect)] if wanted.contains(effect))
}

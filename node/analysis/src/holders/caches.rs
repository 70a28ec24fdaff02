//! Recognizes a read through a cache: a function that looks a key up, and otherwise computes, stores and returns the value.
//!
//! Its entries are the same whoever asks, and for whichever keys. So they are outdated only if the computation changes.
//! That does not hold if other code can see which entries exist, as in a table of sessions.

use super::code::Code;
use super::libraries::Effect;
use super::taint::Taint;
use crate::beam::dependence::{Dependence, Known, Site, Target};
use relupd_release::info::ReleaseError;

/// If this site fills a cache, the part of its function's taint that does not matter to it.
pub(super) fn ignored_by(
    code: &Code<'_, '_, '_>,
    module: &[Dependence],
    function: &Dependence,
    write: usize,
) -> Result<Option<Taint>, ReleaseError> {
    let Some(lookup) = lookup_before(code, module, function, write) else { return Ok(None) };
    let mut ignored = Taint::CONTROL;
    for part in lookup.arguments.iter().flat_map(|argument| argument.known.parts()) {
        if let Known::Parameter(number) = part {
            ignored = ignored.or(Taint::argument(*number));
        }
    }
    Ok(is_only_read(code, module, &function.id.module, lookup)?.then_some(ignored))
}

fn is_only_read(
    code: &Code<'_, '_, '_>,
    module: &[Dependence],
    name: &str,
    lookup: &Site,
) -> Result<bool, ReleaseError> {
    let mut store = lookup.store();
    if let Target::Local(helper) = lookup.target {
        let Dependence { id, sites, .. } = &module[helper];
        let uses = module.iter().flat_map(|one| &one.sites).filter(|site| site.target == lookup.target);
        if uses.count() > 1 || code.modules.get(name).is_none_or(|one| one.exports(&id.name, id.arity)) {
            return Ok(false);
        }
        store = sites.iter().find(|site| code.reads_a_store(site)).and_then(Site::store);
    }
    Ok(code.readers(name, store)?.len() == 1)
}

/// The lookup whose missing entry this site writes.
fn lookup_before<'f>(
    code: &Code<'_, '_, '_>,
    module: &[Dependence],
    function: &'f Dependence,
    write: usize,
) -> Option<&'f Site> {
    let site = &function.sites[write];
    if !only_does(code, module, site, &[Effect::Table, Effect::Term]) {
        return None;
    }
    let returned = function.sites_behind([&function.result], |_| true);
    let stored = function.sites_behind(&site.arguments, |_| true);
    // A counter also reads before it writes, but it stores what it has read.
    let is_lookup = |index: &usize| {
        only_does(code, module, &function.sites[*index], &[Effect::Read])
            && returned.contains(index)
            && !stored.contains(index)
    };
    let lookup = &function.sites[site.control.sites().find(is_lookup)?];
    let of_key = function.sites_behind(&lookup.arguments, |_| true);
    let returns_it =
        stored.intersection(&returned).any(|index| function.sites[*index].is_call && !of_key.contains(index));
    returns_it.then_some(lookup)
}

/// Whether a call has one of these effects and no other, itself or through a function of the same module.
fn only_does(code: &Code<'_, '_, '_>, module: &[Dependence], site: &Site, effects: &[Effect]) -> bool {
    let sites = match site.target {
        Target::Local(helper) => module[helper].sites.as_slice(),
        _ => std::slice::from_ref(site),
    };
    let all = sites.iter().filter(|one| one.is_call).map(|one| code.effect_of(one));
    let found = Vec::from_iter(all.filter(|effect| *effect != Some(Effect::None)));
    site.is_call && matches!(found.as_slice(), [Some(effect)] if effects.contains(effect))
}

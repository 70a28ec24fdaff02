//! Finds the ETS tables that a call may write to if it does not name one.

use super::candidate::Place;
use super::code::Code;
use super::processes::{Role, role};
use crate::beam::{Interface, Site, Trace};
use crate::libraries::LIBRARIES;

/// Where the VM can find the table that this site of the module `creator` creates.
pub(super) fn created_by(code: &Code<'_>, creator: &str, creation: &Site) -> Option<Place> {
    if let Some(name) = creation.arguments.first()?.atom() {
        return Some(Place::Tables(name.to_owned()));
    }
    // A table ends with its owner, and a server creates its tables in its own process.
    let is_server = role(code.analyzed_module(creator)?) == Some(Role::Server);
    if is_server { Some(Place::Server(creator.to_owned())) } else { None }
}

/// The tables that this call in the function `writer` may be given. `None` if there are none, or if the VM cannot find one of
/// them.
pub(super) fn written_by(code: &Code<'_>, writer: &Trace, write: &Site) -> Option<Vec<Place>> {
    let module = writer.id.module.as_str();
    let library = code.program.application(module);
    let is_in_library = |other: &str| code.program.application(other) == library;
    // A library may hand out a table of its own.
    let is_from_other_library = |index: usize| {
        let callee = writer.sites[index].remote();
        callee.is_some_and(|callee| code.program.has_module(&callee.module) && !is_in_library(&callee.module))
    };
    if write.arguments.first()?.sites().any(is_from_other_library) {
        return None;
    }
    // A library has its own tables, and those of the modules that use it. The app may pass its tables anywhere.
    let may_supply_the_table = |creator: &Interface| {
        if !code.is_library(module) {
            return !code.is_library(&creator.module);
        }
        is_in_library(&creator.module) || creator.imports().any(|(callee, ..)| is_in_library(callee))
    };
    let creates_tables = |creator: &Interface| creator.calls_one_of(&LIBRARIES.storage.creating_tables);
    let creators = code.analyzed.values().filter(|one| creates_tables(one) && may_supply_the_table(one));
    let mut places = Vec::new();
    for creator in creators.map(|creator| creator.module.as_str()) {
        for site in
            code.traces(creator).iter().flat_map(|function| &function.sites).filter(|site| is_creation(site))
        {
            places.push(created_by(code, creator, site)?);
        }
    }
    if places.is_empty() { None } else { Some(places) }
}

fn is_creation(site: &Site) -> bool {
    site.remote().is_some_and(|callee| LIBRARIES.storage.creating_tables.contains(callee))
}

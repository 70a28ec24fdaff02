//! The request for an inspection of the VM (`relupd_inspect`).

use super::answers::atoms;
use relupd_analysis::{
    BootFact, Candidate, Cause, Changes, Funs, JobLibrary, Kind, Load, Place, Shape, ShapeChange, Store,
    job_libraries, key_term, platform_applications,
};
use relupd_core::spec::HotPolicy;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use relupd_release::verdict::Accepted;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn map<'k>(pairs: impl IntoIterator<Item = (&'k str, Term)>) -> Term {
    Term::Map(pairs.into_iter().map(|(key, value)| (Term::atom(key), value)).collect())
}

pub(crate) fn names<'a>(names: impl IntoIterator<Item = &'a String>) -> Term {
    atoms(names.into_iter().map(String::as_str))
}

pub(crate) fn binaries(texts: &BTreeSet<String>) -> Term {
    Term::List(texts.iter().map(|text| Term::Binary(text.clone().into_bytes())).collect())
}

pub(crate) fn boolean(value: bool) -> Term {
    Term::atom(if value { "true" } else { "false" })
}

fn tagged<const N: usize>(tag: &str, parts: [Term; N]) -> Term {
    Term::Tuple([Term::atom(tag)].into_iter().chain(parts).collect())
}

fn function(FunctionId { module, name, arity }: &FunctionId) -> Term {
    Term::Tuple(vec![Term::atom(module), Term::atom(name), Term::Integer((*arity).into())])
}

pub(crate) fn functions(all: &BTreeSet<FunctionId>) -> Term {
    Term::List(all.iter().map(function).collect())
}

pub(super) fn request(changes: &Changes, hot: &HotPolicy) -> Term {
    let loaded = |is_wanted: fn(Funs) -> bool| {
        let replaced = changes.loads.iter().filter(|load| !load.is_rebuilt);
        let wanted = replaced.filter(|load: &&Load| load.funs.is_none_or(is_wanted));
        names(wanted.map(|load| &load.module).chain(&changes.removes))
    };
    let starters =
        changes.boot.iter().flat_map(|one| one.starters.processes.iter().chain(&one.starters.converted));
    let servers = changes.holders.iter().flatten().filter_map(|candidate| match &candidate.place {
        Place::Server(name) => Some(name),
        _ => None,
    });
    let watched = changes
        .startup
        .iter()
        .map(|change| &change.module)
        .chain(&changes.conversions)
        .chain(starters)
        .chain(servers);
    let facts =
        (0..).zip(changes.boot_facts()).map(|(id, one)| Term::Tuple(vec![Term::Integer(id), fact(&one)]));
    let recursive = changes.recursive.as_ref().map(|recursive| ("recursive", functions(recursive)));
    let uninterruptible = changes.uninterruptible.as_ref().map(|servers| ("uninterruptible", names(servers)));
    let request = [
        ("changed", loaded(|_| true)),
        ("watched", names(BTreeSet::from_iter(watched))),
        ("shapes", shapes(changes, |_| true)),
        ("loops", system_loops(changes)),
        ("children", binaries(&hot.restart_children)),
        ("platform", atoms(platform_applications())),
        ("boot", Term::List(facts.collect())),
        ("kept_funs", loaded(|funs| funs.kept_one_changed)),
        ("changed_funs", loaded(|funs| funs.any_changed)),
        ("timed", names(&changes.timed_servers)),
        ("functions", functions(&changes.watched_functions())),
        ("bystanders", functions(&changes.bystanders)),
        ("checks", boolean(true)),
        ("supervisors", boolean(true)),
        // Only the VMs that 0.6.0 started need these two.
        ("names_holders", boolean(true)),
        ("names_listers", boolean(true)),
    ];
    map(request
        .into_iter()
        .chain(recursive)
        .chain(uninterruptible)
        .chain(changes.holders.as_deref().map(|all| ("holders", candidates(all))))
        .chain(jobs_in_the_way(changes, &hot.accepted(), false).map(|keys| ("jobs", map(keys))))
        .chain(connections(changes, &hot.accepted())))
}

/// A list of `relupd_holders:candidate()`.
fn candidates<'c>(all: impl IntoIterator<Item = &'c Candidate>) -> Term {
    let described = |Candidate { place, functions, finite, .. }: &Candidate| match place {
        Place::Table(name) => Some(tagged("table", [Term::atom(name)])),
        Place::Tables(name) => Some(tagged("tables", [Term::atom(name)])),
        Place::Term(key) => Some(tagged("term", [Term::atom(key)])),
        Place::Connections(module) => Some(tagged("connections", [Term::atom(module)])),
        Place::Running(module) => {
            Some(tagged("running", [Term::atom(module), names(functions), names(finite)]))
        }
        Place::Dictionary(key) => Some(tagged("dictionary", [Term::atom(key)])),
        Place::Tracked => Some(Term::atom("tracked")),
        Place::Server(_) | Place::Other(_) | Place::TemporaryFiles => None,
    };
    Term::List(all.into_iter().filter_map(described).collect())
}

/// The keys of `relupd_jobs:description()`. `None` if the app keeps its state, because its jobs then keep running too.
/// If the changed code `is_unused`, no job has a value from it.
pub(crate) fn jobs_in_the_way(
    changes: &Changes,
    accepted: &Accepted,
    is_unused: bool,
) -> Option<Vec<(&'static str, Term)>> {
    if !accepted.refuses_state || changes.is_shipped {
        return None;
    }
    let library = |JobLibrary { application, queues, describe, pause }: &JobLibrary| {
        let text = |text: &str| Term::Binary(text.into());
        map([
            ("application", Term::atom(application)),
            ("queues", text(queues)),
            ("describe", text(describe)),
            ("pause", text(pause)),
        ])
    };
    let loaded = changes.loads.iter().filter(|load| !load.is_rebuilt).map(|load| &load.module);
    let is_ruled_out = |one: &Candidate| is_unused && one.causes.iter().eq([&Cause::Code]);
    let holders = changes
        .holders
        .iter()
        .flatten()
        .filter(|one| !is_ruled_out(one) && !changes.is_accepted(one, accepted));
    Some(vec![
        ("libraries", Term::List(job_libraries().iter().map(library).collect())),
        ("changed", names(loaded.chain(&changes.removes).filter(|module| !accepted.is_safe(module)))),
        ("holders", candidates(holders)),
        ("bystanders", functions(&changes.bystanders)),
        ("work", by_module(&changes.work(accepted).unwrap_or_default().functions)),
    ])
}

/// The keys of `relupd_connections:selection()`.
pub(crate) fn connections(changes: &Changes, accepted: &Accepted) -> Vec<(&'static str, Term)> {
    let mut selection = vec![
        ("remounts", names(&changes.remounts(accepted))),
        ("urgent", names(changes.remounts.difference(&changes.may_wait))),
        ("near", by_module(&changes.near)),
    ];
    if changes.renews_connections {
        selection.push(("outdated", shapes(changes, |change| !change.is_accepted(accepted))));
    }
    selection
}

pub(crate) fn by_module(all: &BTreeMap<String, BTreeSet<String>>) -> Term {
    map(all.iter().map(|(module, own)| (module.as_str(), names(own))))
}

pub(crate) fn system_loops(changes: &Changes) -> Term {
    functions(&changes.system_loops)
}

/// The argument of `relupd_boot:replaced/1`. A relup that relupd 0.3.0 has derived does not say what it replaces.
pub(crate) fn replaced_at_boot(changes: &Changes) -> Term {
    if changes.loads.iter().any(|load| load.funs.is_none()) {
        return Term::atom("unknown");
    }
    let replaced =
        changes.boot.iter().map(|one| Term::Tuple(vec![fact(&one.fact), functions(&one.new_callees)]));
    Term::List(replaced.collect())
}

fn fact(fact: &BootFact) -> Term {
    match fact {
        BootFact::Ran(one) => tagged("ran", [function(one)]),
        BootFact::Probed(one) => tagged("probed", [function(one)]),
        BootFact::Attributes(module) => tagged("attributes", [Term::atom(module)]),
        BootFact::Module(application, module) => {
            tagged("module", [Term::atom(application.as_str()), Term::atom(module)])
        }
        BootFact::File(application, path) => {
            tagged("file", [Term::atom(application.as_str()), Term::Binary(path.as_str().into())])
        }
    }
}

pub(crate) fn shapes(changes: &Changes, is_wanted: impl Fn(&ShapeChange) -> bool) -> Term {
    let wanted = (0..).zip(changes.all_shapes()).filter(|(_, change)| is_wanted(change));
    let described = wanted.map(|(id, change)| {
        map([
            ("id", Term::Integer(id)),
            ("pattern", pattern(&change.shape)),
            ("modules", names(&change.modules)),
            ("is_local", boolean(change.is_local)),
        ])
    });
    Term::List(described.collect())
}

fn pattern(shape: &Shape) -> Term {
    let keys = |names: &BTreeSet<String>| Term::List(names.iter().map(|name| key_term(name)).collect());
    let number = |size: &u64| Term::Integer((*size).into());
    match shape {
        Shape::Struct { module, keys } => tagged("struct", [Term::atom(module), names(keys)]),
        Shape::Tuple { tag, size } => tagged("tuple", [Term::atom(tag), number(size)]),
        Shape::Plain { size, tables } => tagged("plain", [number(size), names(tables)]),
        Shape::Map { has, lacks } => tagged("map", [keys(has), key_term(lacks)]),
        Shape::Keywords { has, lacks } => tagged("keywords", [names(has), Term::atom(lacks)]),
        Shape::Atom { name, counts_as_key } => tagged("atom", [Term::atom(name), boolean(*counts_as_key)]),
        Shape::Module(name) => tagged("atom", [Term::atom(name), boolean(true)]),
        Shape::Field { of, key, kind } => {
            let kind = match kind {
                Kind::Number => Term::atom("number"),
                Kind::Binary => Term::atom("binary"),
                Kind::List => Term::atom("list"),
                Kind::Map => Term::atom("map"),
                Kind::Tuple(size) => tagged("tuple", [number(size)]),
                Kind::Struct(module) => tagged("struct", [Term::atom(module)]),
            };
            tagged("field", [Term::atom(of.as_deref().unwrap_or("none")), key_term(key), kind])
        }
        Shape::Values { size, fixed_keys } => tagged("values", [number(size), keys(fixed_keys)]),
        Shape::Function { function: one, is_scheduled } => {
            tagged("function", [function(one), boolean(*is_scheduled)])
        }
        Shape::Path { application, paths } => {
            tagged("path", [Term::Binary(application.as_str().into()), binaries(paths)])
        }
        Shape::Stored { store, names: all } => {
            let store = match store {
                Store::PersistentTerm => "persistent_term",
                Store::Environment => "environment",
                Store::Table => "table",
            };
            tagged("stored", [Term::atom(store), names(all)])
        }
    }
}

//! Finds the holders: everything that outlives a request, and that changed code can run in or feed.
//!
//! A value is *tainted* if it may differ between the two releases. The search has two phases:
//!
//! 1. [`affected`] goes up the call graph, to the functions whose result may be tainted.
//! 2. [`visitor`] goes down from each of them, along the calls that get a tainted value or depend on one, until a call
//!    leaves the app's code. Unless `libraries.toml` knows that call to be harmless, [`sinks`] names a [`Candidate`].
//!
//! An open LiveView is also a candidate if an affected function has rendered its page ([`pages`]). The VM then says which candidates exist.
//!
//! A message counts only for the clauses that match its tag ([`clauses`]). A difference that only reaches the log starts neither phase ([`inert`]).

mod affected;
mod affected_walk;
mod caches;
mod callbacks;
mod candidate;
mod clauses;
mod code;
mod guards;
mod inert;
mod messages;
mod pages;
mod processes;
mod receivers;
mod roots;
mod routes;
mod search;
mod sessions;
mod sinks;
mod strangers;
mod tables;
mod taint;
mod users;
mod visitor;

pub(crate) use candidate::of_upgrade;
pub use candidate::{Candidate, Cause, Place};

use crate::beam::Symbol;
use crate::diff::modules::changed_functions;
use crate::rules::Comparison;
use crate::rules::startup::{FileReaders, Users};
use affected::{Affected, Way};
use code::Code;
use relupd_release::function::FunctionId;
use rustc_hash::FxHashSet;
use search::Search;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use visitor::Visitor;

pub(crate) struct Holders {
    pub(crate) candidates: Vec<Candidate>,
    /// The LiveViews and components that cannot stay open, because their pages would lose rows.
    pub(crate) losing_rows: BTreeSet<String>,
    /// The functions that call a helper which the change can reach, but that cannot reach the change themselves.
    pub(crate) bystanders: BTreeSet<FunctionId>,
    /// For the changed functions whose result a boot may ignore, where that result ends up.
    pub(crate) users: BTreeMap<FunctionId, Users>,
}

/// What one search has found.
#[derive(Default)]
struct Found {
    candidates: Vec<Candidate>,
    losing_rows: BTreeSet<String>,
    /// The app's own functions that get a tainted argument, but whose result is the same otherwise.
    helpers: Vec<Symbol>,
    involved: FxHashSet<Symbol>,
    sends_to_itself: bool,
}

/// Searches the running release. Changed code and changed files have a search each, because a VM can rule out either.
pub(crate) fn find(comparison: Comparison<'_>, readers: &FileReaders) -> Holders {
    let code = Code::of_changed_code(comparison, inert::only_logs_differently);
    let mut searches = [search(&code), Found::default()];
    let [of_code, of_files] = &mut searches;
    mark(&mut of_code.candidates, |_| Cause::Code);
    if !readers.functions.is_empty() {
        *of_files = search(&Code::of_files(comparison, &readers.functions, true));
        let has_server = of_files.candidates.iter().any(|one| matches!(one.place, Place::Server(_)));
        let without_starts = (has_server && readers.are_recorded)
            .then(|| search(&Code::of_files(comparison, &readers.functions, false)))
            // A start that sends itself a path may read the file after the record of the boot has ended.
            .filter(|found| !found.sends_to_itself);
        // What a start has passed on may come from a process that no record covers, because it has exited.
        let is_only_started = |candidate: &Candidate, found: &Found| {
            matches!(candidate.place, Place::Server(_))
                && found.involved.contains(&code.symbol(&FunctionId::new(&candidate.module, "init", 1)))
                && found.candidates.iter().all(|other| other.key() != candidate.key())
        };
        mark(&mut of_files.candidates, |candidate| match &without_starts {
            Some(found) if is_only_started(candidate, found) => Cause::FileAtStart,
            Some(_) | None => Cause::File,
        });
    }
    let helpers = searches.iter().flat_map(|found| &found.helpers);
    let callers = helpers.flat_map(|helper| comparison.graph.direct_callers(*helper));
    let bystanders = callers.filter(|caller| !searches.iter().any(|found| found.involved.contains(caller)));
    let changed = changed_functions(comparison.modules);
    Holders {
        bystanders: bystanders.map(|function| code.function(function)).collect(),
        users: changed.filter_map(|function| Some((function.clone(), users::of(&code, function)?))).collect(),
        losing_rows: searches.iter().flat_map(|found| &found.losing_rows).cloned().collect(),
        candidates: candidate::merged(searches.into_iter().flat_map(|found| found.candidates)),
    }
}

fn mark(candidates: &mut [Candidate], cause_of: impl Fn(&Candidate) -> Cause) {
    for candidate in candidates {
        candidate.causes = [cause_of(candidate)].into();
    }
}

fn search<'a>(code: &'a Code<'a>) -> Found {
    let mut receivers = Vec::new();
    loop {
        let affected = affected_walk::find(code, &receivers);
        let mut search = follow_taint(code, &affected);
        // The result of a function that receives a tainted message is tainted too, so both phases have to run again.
        let known = receivers.len();
        for receiver in mem::take(&mut search.new_receivers) {
            let is_known = |(other, way): &(Symbol, Way)| *other == receiver.0 && way[0] == receiver.1[0];
            if !receivers.iter().any(is_known) {
                receivers.push(receiver);
            }
        }
        if receivers.len() == known {
            return with_pages(code, &affected, search);
        }
    }
}

fn follow_taint<'a>(code: &'a Code<'a>, affected: &'a Affected<'a>) -> Search<'a> {
    let mut visitor = Visitor::new(code, affected);
    roots::add_all(&mut visitor.search, code, affected);
    visitor.run();
    visitor.search
}

fn with_pages(code: &Code<'_>, affected: &Affected<'_>, mut search: Search<'_>) -> Found {
    let pages = pages::outdated(code, affected);
    for (module, renderer) in &pages {
        search.add_candidate(Place::Connections(module.clone()), module, *renderer);
    }
    let losing_rows = pages::losing_rows(code, pages.into_keys().collect());
    let is_helper = |function: &Symbol| {
        !affected.functions.contains(*function)
            && code.program.module_of(*function).is_some_and(|module| code.is_own(module))
    };
    let (helpers, involved) = (search.visited().filter(is_helper).collect(), search.involved().collect());
    Found {
        sends_to_itself: search.sends_to_itself(),
        candidates: search.into_candidates(),
        losing_rows,
        helpers,
        involved,
    }
}

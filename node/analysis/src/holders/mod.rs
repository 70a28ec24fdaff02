//! Finds the holders: everything that outlives a request, and that changed code can run in or feed.
//!
//! A value is *tainted* if it may differ between the two releases. The search has two phases:
//!
//! 1. [`affected`] goes up the call graph, to the functions whose result may be tainted.
//! 2. [`visitor`] goes down from each of them, along the calls that get a tainted value or depend on one, until a call
//!    leaves the app's code. Unless `libraries.toml` knows that call to be harmless, [`sinks`] names a [`Candidate`].
//!
//! An open LiveView is also a candidate if an affected function has rendered its page ([`pages`]). The VM then says which candidates exist.

mod affected;
mod affected_walk;
mod caches;
mod callbacks;
mod candidate;
mod code;
mod pages;
mod processes;
mod receivers;
mod roots;
mod routes;
mod search;
mod sessions;
mod sinks;
mod tables;
mod taint;
mod visitor;

pub(crate) use candidate::merged;
pub use candidate::{Candidate, Place};

use crate::rules::Comparison;
use affected::Affected;
use code::Code;
use relupd_release::function::FunctionId;
use search::Search;
use std::collections::BTreeSet;
use std::mem;
use visitor::Visitor;

pub(crate) struct Holders {
    pub(crate) candidates: Vec<Candidate>,
    /// The LiveViews and components that cannot stay open, because their pages would lose rows.
    pub(crate) losing_rows: BTreeSet<String>,
}

/// Searches the running release. `readers` are the functions that may read a changed file.
pub(crate) fn find(comparison: Comparison<'_>, readers: &BTreeSet<FunctionId>) -> Holders {
    let code = Code::new(comparison, readers);
    let mut receivers = Vec::new();
    loop {
        let affected = affected_walk::find(&code, &receivers);
        let mut search = follow_taint(&code, &affected);
        // The result of a function that receives a tainted message is tainted too, so both phases have to run again.
        let known = receivers.len();
        for receiver in mem::take(&mut search.new_receivers) {
            if !receivers.contains(&receiver) {
                receivers.push(receiver);
            }
        }
        if receivers.len() == known {
            return with_pages(&code, &affected, search);
        }
    }
}

fn follow_taint<'a>(code: &'a Code<'a>, affected: &'a Affected<'a>) -> Search<'a> {
    let mut visitor = Visitor::new(code, affected);
    roots::add_all(&mut visitor.search, code, affected);
    visitor.run();
    if let Some(broadcaster) = visitor.search.first_broadcaster {
        for subscriber in processes::subscribers(code) {
            visitor.search.feed(&subscriber, broadcaster);
        }
        visitor.run();
    }
    visitor.search
}

fn with_pages(code: &Code<'_>, affected: &Affected<'_>, mut search: Search<'_>) -> Holders {
    let pages = pages::outdated(code, affected);
    for (module, renderer) in &pages {
        search.add_candidate(Place::Connections(module.clone()), module, *renderer);
    }
    let losing_rows = pages::losing_rows(code, pages.into_keys().collect());
    Holders { candidates: search.into_candidates(), losing_rows }
}

//! Finds the holders: everything that outlives a request, and that changed code can run in or feed.
//!
//! A value is *tainted* if it may differ between the two releases. The search has two phases:
//!
//! 1. [`affected`] goes up the call graph, to the functions whose result may be tainted.
//! 2. [`visitor`] goes down from each of them, along the calls that get a tainted value or depend on one, until a call
//!    leaves the app's code. Unless `libraries.toml` knows that call to be harmless, [`sinks`] names a [`Candidate`].
//!
//! The VM then says which candidates exist.

mod affected;
mod affected_walk;
mod caches;
mod candidate;
mod code;
mod processes;
mod roots;
mod search;
mod sinks;
mod taint;
mod visitor;

pub(crate) use candidate::merged;
pub use candidate::{Candidate, Place};

use crate::rules::Comparison;
use code::Code;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;
use visitor::Visitor;

/// The candidates in the running release. `readers` are the functions that may read a changed file.
pub(crate) fn find(comparison: Comparison<'_>, readers: &BTreeSet<FunctionId>) -> Vec<Candidate> {
    let code = Code::new(comparison, readers);
    let affected = affected_walk::find(&code);
    let mut visitor = Visitor::new(&code, &affected);
    roots::add_all(&mut visitor.search, &code, &affected);
    visitor.run();
    if let Some(broadcaster) = visitor.search.first_broadcaster {
        for module in processes::subscribers(&code) {
            visitor.search.feed_processes(&module, broadcaster);
        }
        visitor.run();
    }
    visitor.search.into_candidates()
}

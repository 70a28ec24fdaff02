//! Finds the holders: everything that outlives a request, and that changed code can run in or feed.
//!
//! A value is *tainted* if it may differ between the two releases. `affected` goes up the call graph to the functions whose
//! result may be tainted. `search` goes down from each of them, along the calls that get a tainted value or depend on one,
//! until a call leaves the app's code. Unless `libraries.toml` knows that call to be harmless, it names a candidate. The VM
//! says which candidates exist.

mod affected;
mod caches;
mod candidate;
mod code;
mod libraries;
mod processes;
mod roots;
mod search;
mod sinks;
mod taint;

pub(super) use candidate::merged;
pub use candidate::{Candidate, Place};

use super::callers::{Callers, Index};
use super::graph::Graph;
use super::program::Program;
use crate::beam::FunctionId;
use crate::info::ReleaseError;
use affected::Affected;
use code::Code;
use search::Search;
use std::collections::BTreeSet;

/// What differs in one of the two releases.
pub(super) struct Differences<'d> {
    /// The functions that changed, or that the other release lacks.
    pub(super) functions: BTreeSet<&'d FunctionId>,
    /// The functions that may read a changed file.
    pub(super) readers: &'d BTreeSet<FunctionId>,
}

/// The candidates in the first of the two releases.
pub(super) fn find<'p, 'r>(
    programs: [&Program<'p, 'r>; 2],
    graph: &Graph<'_, 'p, 'r>,
    index: &mut Index<'_, 'p, 'r>,
    callers: Callers<'_>,
    differences: &Differences<'_>,
) -> Result<Vec<Candidate>, ReleaseError> {
    let code = Code::new(programs, &graph.interfaces, differences.functions.iter().copied());
    let affected = Affected::find(
        &code,
        index,
        callers,
        differences.functions.iter().copied().chain(differences.readers),
    )?;
    let mut search = Search::new(&code, &affected, &differences.functions, differences.readers);
    roots::of_affected(&mut search, &code, graph, &affected)?;
    for function in &differences.functions {
        roots::of_changed_library(&mut search, &code, function);
    }
    search.run()?;
    if let Some(broadcast) = search.broadcast {
        for module in processes::subscribers(&code, index)? {
            search.feed(&module, broadcast);
        }
        search.run()?;
    }
    Ok(search.into_candidates())
}

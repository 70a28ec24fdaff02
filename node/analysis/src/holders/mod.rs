//! Finds the holders: everything that outlives a request, and that changed code can run in or feed.
//!
//! A value is *tainted* if it may differ between the two releases. `affected` goes up the call graph to the functions whose
//! result may be tainted. `visitor` goes down from each of them, along the calls that get a tainted value or depend on one,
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
mod visitor;

pub use candidate::Candidate;
pub(crate) use candidate::merged;
pub(crate) use visitor::Differences;

use crate::graph::callers::{Callers, Index};
use crate::releases::program::Program;
use crate::rules::startup::roots::Graph;
use affected::Affected;
use code::Code;
use relupd_release::info::ReleaseError;
use visitor::Visitor;

/// The candidates in the first of the two releases.
pub(crate) fn find<'p, 'r>(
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
    let mut visitor = Visitor::new(&code, &affected, differences);
    roots::of_affected(&mut visitor.search, &code, graph, &affected)?;
    for function in &differences.functions {
        roots::of_changed_library(&mut visitor.search, &code, function);
    }
    visitor.run()?;
    if let Some(broadcast) = visitor.search.broadcast {
        for module in processes::subscribers(&code, index)? {
            visitor.search.feed(&module, broadcast);
        }
        visitor.run()?;
    }
    Ok(visitor.search.into_candidates())
}

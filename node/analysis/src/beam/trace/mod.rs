//! Follows the values in a function's registers, without running it.
//!
//! The tracker executes each instruction once, with a [`Value`] in each register instead of a term. A value records which
//! parameters and calls it comes from, and what is [`Known`] about it. The result is a [`Trace`]. For
//!
//! ```erlang
//! store(Id) -> ets:insert(prices, {Id, shop_tax:rate()}).
//! ```
//!
//! it has two [`Site`]s: the call to `rate/0`, and the call to `insert/2`. The first argument of that is known to be the
//! atom `prices`, and the second comes from parameter 0 and site 0.

mod branches;
mod configured;
mod registers;
mod site;
mod tags;
mod tracker;
mod value;

pub(crate) use site::{Context, Site, Target, Trace};
pub(crate) use tags::Tags;
pub(crate) use value::{Known, Origin, Value};

use super::file::code::ModuleCode;
use tracker::Tracker;

/// One trace for each function. `None` if the code is corrupt.
pub(super) fn of_module(code: &ModuleCode<'_>, context: Context<'_>) -> Option<Vec<Trace>> {
    let traces = (0..code.functions.len()).map(|function| Tracker::new(code, function, context).run());
    let mut traces = traces.collect::<Option<Vec<_>>>()?;
    configured::mark_calls(code, &mut traces);
    Some(traces)
}

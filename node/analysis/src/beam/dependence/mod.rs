//! What each call in a function depends on: the parameters and earlier calls that its arguments come from, and those that
//! decide whether it runs.

mod branches;
mod reader;
mod registers;
mod site;
mod value;

pub(crate) use site::{Context, Dependence, Site, Target};
pub(crate) use value::{Known, Origin, Value};

use super::code::ModuleCode;
use reader::Reader;

/// `None` if the code is corrupt.
pub(super) fn of_module(code: &ModuleCode<'_>, context: Context<'_>) -> Option<Vec<Dependence>> {
    (0..code.functions.len()).map(|function| Reader::new(code, function, context).read()).collect()
}

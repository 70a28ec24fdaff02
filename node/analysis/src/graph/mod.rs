//! The call graph of the running release, read upwards: from a function to everything that may lead to it.
//!
//! [`CallGraph`] finds the callers of one function, and [`Ancestors`] is the one walk that follows them. Rules differ only
//! in which edges they follow and where they stop.

mod ancestors;
mod callers;
mod index;
mod path;

pub(crate) use ancestors::Ancestors;
pub(crate) use callers::{CallGraph, Edge, Via};
pub(crate) use path::{Step, describe_path};

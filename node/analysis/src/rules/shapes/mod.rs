//! Finds the values that the old code made and the new code cannot use. The VM is then searched for each [`Shape`].

pub(crate) mod declared;
mod maps;
pub(crate) mod outdated;
mod shape;

pub use shape::{Shape, ShapeChange};

//! Writes a project's first spec from the facts that `inspect` has found.

pub(crate) mod build;
mod distribution;
pub(crate) mod draft;
mod libraries;
mod serving;
pub(crate) mod spec;
mod storage;
mod tasks;
mod web;

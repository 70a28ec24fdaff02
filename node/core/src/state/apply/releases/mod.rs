//! Applies the commands that change the catalog of releases.

mod attachments;
mod catalog;

//! An app with a short spec, whose storage and defaults relupd derives.

mod defaults;
mod ledger;
mod local_writes;

//! Applies the commands that concern the cluster itself: its nodes, operators and keys.

mod drains;
mod keys;
mod labels;
mod members;
mod rotation;

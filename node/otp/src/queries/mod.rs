//! Queries about an app, for operators and gates.

pub mod app_vm;
pub mod collector;
mod console;
pub mod data;
pub mod dumps;
mod listeners;

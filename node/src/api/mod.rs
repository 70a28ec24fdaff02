//! The API that relupctl uses. Each service parses a request into domain types, checks the caller's role, and
//! works with the running member ([`control::MemberHandles`]); only what needs the daemon itself goes through
//! [`control::ControlPlane`]. Answers are made by the pure functions in `view/`. Nothing is decided here:
//! commands are decided when the cluster applies them.

mod context;
pub mod control;
mod error;
mod resolve;
mod server;
mod service;
mod view;

pub use server::{ServeError, bind_unix, serve_consoles, serve_tls, serve_unix};

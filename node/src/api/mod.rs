//! The API that relupctl uses. Each service parses a request into domain types, checks the caller's role, and calls the
//! running member ([`control::MemberHandles`]). Only operations that need the daemon itself go through
//! [`control::ControlPlane`]. The pure functions in `view/` build the responses. Commands are accepted or rejected when
//! the cluster applies them, not here.

mod access;
mod caller;
mod context;
pub mod control;
mod error;
mod labels;
mod limits;
mod published;
mod resolve;
mod server;
mod service;
mod streaming;
mod version;
mod view;

pub use server::{ServeError, bind_unix, serve_consoles, serve_tls, serve_unix};

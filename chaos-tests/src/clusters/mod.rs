//! Rolls out apps whose nodes depend on each other, with the spec that `relupctl init` writes: `chat` uses `pg`, `notes`
//! uses Mnesia, and `tally` uses Ra. Their sources are in `chaos-tests/clusters`.

mod app;
pub mod harmful;
pub mod harmless;
mod method;
pub mod mnesia;
pub mod ra;
mod traffic;

pub use app::Setting;

pub use method::Method;

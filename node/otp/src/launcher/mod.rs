//! The Erlang-specific code that runs as the app's user. See [`relupd_host::launcher`] for the boundary.

pub(crate) mod arguments;
pub mod ask;
mod bind;
pub mod boot;
mod boot_script;
mod by_link;
pub mod copy_files;
pub(crate) mod distribution;
pub mod dumps;
pub mod erlexec;
pub mod evaluate;
pub mod holdings;
mod home;
pub mod identity;
pub mod inspect;
pub mod leftovers;
pub(crate) mod managed;
mod modules;
mod nested;
#[cfg(any(test, feature = "testing"))]
pub mod proc;
mod providers;
pub mod rehearsal;
pub mod render;
pub(crate) mod render_line;
pub(crate) mod script;
pub(super) mod slot;
mod test_boot;
pub mod tls_check;

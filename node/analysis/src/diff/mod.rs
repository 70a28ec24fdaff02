//! Lists what differs between two releases: modules, applications, configuration and other files. What a difference
//! means for a running VM is up to [`rules`](crate::rules).

pub(crate) mod applications;
pub(crate) mod code;
pub(crate) mod configuration;
pub(crate) mod files;
pub(crate) mod kind;
pub(crate) mod library_modules;
pub(crate) mod modules;
mod options;
pub(crate) mod summary;
pub(crate) mod supervisors;
pub(crate) mod tasks;
pub(crate) mod test_boot;

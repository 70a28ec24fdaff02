//! An app's spec: which nodes run it, how it starts, how its health is checked and how it is upgraded. Operators write
//! it in TOML, and the cluster stores it.

pub(crate) mod app;
mod check;
mod defaults;
mod derived;
pub(crate) mod distribution;
mod domains;
mod entries;
mod formats;
pub(crate) mod gates;
mod https;
mod keys;
mod listen;
mod memory;
mod min_healthy;
mod overlap;
mod parse;
mod placeholders;
mod programs;
mod proxy;
mod reference;
pub(crate) mod resolve;
mod respell;
mod schedules;
mod settings;
mod setup;
pub(crate) mod template;
pub(crate) mod transition;
mod upgrade;
mod url_paths;
mod window;
mod write;
mod written;

pub use check::{
    InvalidSecret, check_package, check_secret, check_secret_name, check_variable_size, is_https,
};
pub use defaults::{BIND_VARIABLE, ReleaseTraits, RunningDistribution, SIGNING_KEY};
pub use derived::{Derived, DerivedKey, DistributionReason};
pub use distribution::{Distribution, DistributionMode, MODE_VARIABLE};
pub use domains::listed_name;
pub use gates::{GateAction, Gates, PrometheusCheck, Signal, Threshold};
pub use https::Acme;
pub use keys::limited_key_may_change;
pub use listen::{
    LISTEN_VARIABLE, Listen, ListenBy, Listening, Overlap, Proxy, SOCKET_DESCRIPTOR, SOCKET_VARIABLE,
    is_wildcard, wildcard_of,
};
pub use memory::{MemoryMax, SMALLEST_MEMORY_LIMIT};
pub use min_healthy::MinHealthy;
pub use parse::{SpecErrors, parse, trimmed};
pub use programs::{AFTER_START, Hooks, IfUnknown, Programs, Task};
pub use reference::Reference;
pub use resolve::{Network, ResolveError, ResolvedSpec, resolve, resolve_for, root_on, secret_variables};
pub use respell::respell;
pub use schedules::{Calendar, Schedule, Times};
pub use setup::HostSetup;
pub use template::{NodeVariables, secrets_in};
pub use window::Window;
pub use write::to_toml;
pub use written::read;

pub use app::{AppSpec, DataLayout, DriverKind, HealthCheck, HealthPolicy, Paths, Probe, ServiceKind};
pub use upgrade::{
    AfterLoad, AlreadyUnhealthy, ExplicitRefusals, HotOptions, HotPolicy, MAX_HOLD, MethodPolicy, OldCode,
    OnFailure, Orphan, Permanent, PreflightPolicy, Promote, Stateful, Unreachable, UpgradePolicy,
};

#[cfg(test)]
mod tests;

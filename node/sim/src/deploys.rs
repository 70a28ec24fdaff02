//! What an operator changes with `relupctl deploy`, besides the version.

use crate::host::VARIABLE;
use relupd_core::spec::{
    AlreadyUnhealthy, AppSpec, ExplicitRefusals, GateAction, Gates, MethodPolicy, Signal, Unreachable,
};
use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deploy {
    pub edit: Option<SpecEdit>,
    /// Replaces the spec's method for this rollout only.
    pub method: Option<MethodPolicy>,
    /// The operator reads the plan, and does not start it.
    pub is_declined: bool,
}

/// How the spec that a deploy brings differs from the applied one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecEdit {
    /// A value of the variable that the app's behaviour depends on.
    Variable(u64),
    LongerRevertDeadline,
    /// Behind the proxy, replaces the app's domain with one of two, and sets or removes one of two lists of visitors.
    Site {
        domain: u64,
        allow: Option<u64>,
    },
    Method(MethodPolicy),
    CrashGate(GateAction),
    /// Sets `already_unhealthy` and `unreachable` to `"refuse"`, or removes both keys.
    Refusals {
        are_explicit: bool,
    },
}

impl SpecEdit {
    pub fn apply_to(self, spec: &mut AppSpec) {
        let policy = &mut spec.upgrade;
        match self {
            Self::Variable(value) => {
                spec.environment.insert(VARIABLE.to_owned(), value.to_string());
            }
            Self::LongerRevertDeadline => policy.revert_deadline += Duration::from_secs(1),
            Self::Site { domain, allow } => {
                if let Some(proxy) = &mut spec.proxy {
                    proxy.domains = [format!("{}-{domain}.example.com", spec.name)].into();
                    proxy.allow = allow.iter().map(|network| format!("10.{network}.0.0/16")).collect();
                }
            }
            Self::Method(method) => policy.method = method,
            Self::CrashGate(action) => {
                let actions = [(Signal::Crashes, action)].into();
                policy.gates = Some(Box::new(Gates { actions, ..Gates::default() }));
            }
            Self::Refusals { are_explicit } => {
                (policy.already_unhealthy, policy.unreachable) =
                    (AlreadyUnhealthy::Refuse, Unreachable::Refuse);
                policy.explicit = ExplicitRefusals {
                    already_unhealthy: are_explicit,
                    unreachable: are_explicit,
                    ..policy.explicit
                };
            }
        }
    }
}

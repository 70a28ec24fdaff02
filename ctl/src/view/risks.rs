//! Lists risks, and the domains that a change drops.

use crate::output::with_hints;
use relupd_core::risk::RiskKind;
use relupd_proto::api::v1;

pub(crate) fn lines(risks: &[v1::Risk]) -> Vec<String> {
    risks.iter().map(|risk| format!("risk ({}): {}", risk.flags, with_hints(&risk.text))).collect()
}

/// The flags that accept all of them, each once.
pub(crate) fn flags(risks: &[v1::Risk]) -> String {
    let mut flags: Vec<&str> = Vec::new();
    for risk in risks {
        if !flags.contains(&risk.flags.as_str()) {
            flags.push(&risk.flags);
        }
    }
    flags.join(" ")
}

pub(crate) fn includes(risks: &[v1::Risk], kind: RiskKind) -> bool {
    risks.iter().any(|risk| risk.name == kind.name())
}

pub(crate) fn dropped_domains(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("no longer served: {}", names.join(", ")))
}

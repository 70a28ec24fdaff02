//! `[distribution]`: how the VMs of an app reach each other.

use super::template::check_text;
use crate::message;
use crate::toml_reader::Section;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Passes the mode to `relupd launch`. As a variable it is part of the revision, so a rollback restores it.
pub const MODE_VARIABLE: &str = "RELUPD_DISTRIBUTION";

const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Distribution {
    /// Takes effect with a rollout. The other fields take effect as soon as the spec is applied.
    pub mode: DistributionMode,
    /// The Erlang node name. May use node variables.
    pub name: Option<String>,
    /// The next port is reserved too. `None` lets the cluster choose.
    pub port: Option<u16>,
    pub certificate_lifetime: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DistributionMode {
    /// As configured by the release and its environment.
    #[default]
    Release,
    /// Both `Release` and `Tls`, for migrating between them.
    Both,
    Tls,
    Off,
}

const MODES: [(&str, DistributionMode); 4] = [
    ("release", DistributionMode::Release),
    ("both", DistributionMode::Both),
    ("tls", DistributionMode::Tls),
    ("off", DistributionMode::Off),
];

impl DistributionMode {
    #[must_use]
    pub const fn word(self) -> &'static str {
        MODES[self as usize].0
    }

    #[must_use]
    pub fn of_word(word: &str) -> Option<Self> {
        MODES.into_iter().find(|(known, _)| *known == word).map(|(_, mode)| mode)
    }

    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Both | Self::Tls)
    }

    /// Whether the release's own distribution is fully disabled.
    #[must_use]
    pub const fn is_closed(self) -> bool {
        matches!(self, Self::Tls | Self::Off)
    }
}

impl Default for Distribution {
    fn default() -> Self {
        Self { mode: DistributionMode::Release, name: None, port: None, certificate_lifetime: 30 * DAY }
    }
}

impl Distribution {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// `NAME` or `NAME@HOST`, short enough for an atom with relupd's suffixes.
pub(crate) fn is_node_name(text: &str) -> bool {
    let is_of = |part: &str, symbols: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
    };
    let (name, host) = text.split_once('@').unwrap_or((text, "host"));
    text.len() <= 240 && !text.starts_with('-') && is_of(name, "-_") && is_of(host, "-_.:")
}

pub(super) fn distribution(root: &mut Section<'_, '_>, has_vm: bool) -> Distribution {
    let (mut section, default) = (root.section("distribution"), Distribution::default());
    let mode = section.choice("mode", &MODES, default.mode);
    if mode != default.mode && !has_vm {
        section.reject("mode", "needs `driver = \"erlang\"`: other drivers do not configure distribution");
    }
    let name = section.string("name");
    if let Some(name) = &name {
        check_text(&section, "name", name, |text| {
            let invalid = || {
                message!("{name:?} is not a valid Erlang node name; use e.g. \"shop@{{{{node.address}}}}\"")
            };
            is_node_name(text).then_some(()).ok_or_else(invalid)
        });
    }
    let port = section.has("port").then_some(section.integer("port", 1024..=u16::MAX - 1, 1024));
    // The leader checks every ten seconds whether half of the lifetime has passed.
    let allowed = Duration::from_secs(30)..=365 * DAY;
    let certificate_lifetime =
        section.duration("certificate_lifetime", allowed, default.certificate_lifetime);
    section.finish();
    Distribution { mode, name, port, certificate_lifetime }
}

//! New crashes that nodes report after a deploy. They are only shown, and never roll anything back.

use crate::ids::{NodeId, ReleaseVersion, RolloutId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const MAX_SIGNATURE_BYTES: usize = 300;

/// A crash that no earlier release had on a node, and that has repeated there or has come with new code's first run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedCrash {
    pub version: ReleaseVersion,
    /// For example, `KeyError in ShopWeb.CartLive.render/1`.
    pub signature: String,
    pub count: u64,
    /// The last rollout, if that did not deploy this release. The crash is then no reason to roll the release back. The
    /// cluster sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<RolloutId>,
    /// The changed function with whose first run on that node it began. Stored from format 16 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_run_of: Option<String>,
}

/// The first report of a signature. Later ones change nothing, so that a crashing app does not fill the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashReport {
    pub crash: RepeatedCrash,
    pub node: NodeId,
    pub at: Timestamp,
    /// It began while the whole site was failing, well after the deploy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_outage: bool,
}

impl RepeatedCrash {
    /// Cuts a long signature.
    #[must_use]
    pub fn new(version: ReleaseVersion, signature: &str, count: u64) -> Self {
        Self { version, signature: cut(signature), count, since: None, first_run_of: None }
    }

    #[must_use]
    pub fn with_first_run_of(self, function: Option<&str>) -> Self {
        Self { first_run_of: function.map(cut), ..self }
    }

    /// A signature starts with the type of the error. Ecto, Mint, Redix and others end the names of theirs alike.
    #[must_use]
    pub fn is_lost_connection(&self) -> bool {
        let kind = self.signature.split(' ').next().unwrap_or_default();
        kind.ends_with("ConnectionError") || kind.ends_with("TransportError") || kind == "econnrefused"
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_SIGNATURE_BYTES)].to_owned()
}

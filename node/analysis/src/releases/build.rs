//! What a build directory knows about a release, and the release itself does not.

use crate::beam::{self, Records};
use relupd_release::function::is_elixir;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// relupctl collects this when it pushes a release, and the cluster stores it beside the release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BuildInfo {
    /// The project's directory on the build machine.
    pub directory: Option<String>,
    /// The record definitions of each Erlang module whose debug information was found.
    pub records: BTreeMap<String, Records>,
    /// The applications that the build tool has fetched. Their source only changes with their version.
    pub dependencies: BTreeSet<String>,
}

impl BuildInfo {
    /// Whether a module can define records.
    #[must_use]
    pub fn wants(module: &str) -> bool {
        !is_elixir(module)
    }

    /// Takes the records of a shipped module from the first of `built` that has the same code. A build directory may be
    /// newer or older than the release. If none fits, the records stay unknown, and a change to them calls for a restart.
    pub fn add(&mut self, module: &str, shipped: &[u8], built: impl IntoIterator<Item = Vec<u8>>) {
        let Ok(code) = beam::code_digest(shipped) else { return };
        for candidate in built {
            if beam::code_digest(&candidate) == Ok(code)
                && let Ok(Some(records)) = beam::records(&candidate)
            {
                self.records.insert(module.to_owned(), records);
                return;
            }
        }
    }
}

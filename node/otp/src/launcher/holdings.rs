//! `relupd holdings`: finds what a VM has that the next one may need. Runs as the app's user, because other users lack
//! access.

use crate::data::{Leads, Places, data_files};
use relupd_core::ids::Digest;
use relupd_core::storage::DataFile;
use relupd_host::redact::fingerprint;
use relupd_host::service::process::variables_of;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Clone, Debug, clap::Args)]
pub struct HoldingsArgs {
    root: PathBuf,
    /// The process ID of the app's VM
    pid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    pub data_files: Vec<DataFile>,
    /// Its working directory.
    pub directory: PathBuf,
    /// Fingerprints, by name.
    pub variables: BTreeMap<String, Digest>,
}

impl Holdings {
    /// Fails if the process has exited or belongs to another user.
    pub(crate) fn of(pid: u32, root: &Path, leads: &Leads) -> io::Result<Self> {
        let variables = variables_of(pid)?;
        let places = Places {
            directory: fs::read_link(format!("/proc/{pid}/cwd"))?,
            root: root.canonicalize().unwrap_or_else(|_| root.to_owned()),
            temporary: variables.get("TMPDIR").map_or("/tmp", String::as_str).into(),
            uid: fs::metadata(format!("/proc/{pid}"))?.uid(),
        };
        Ok(Self {
            data_files: data_files(pid, &places, leads)?.into_iter().collect(),
            directory: places.directory,
            variables: variables
                .iter()
                .map(|(name, value)| (name.clone(), fingerprint(name, value)))
                .collect(),
        })
    }
}

/// Reads the [`Leads`] from stdin, and prints the [`Holdings`]. Both are JSON.
pub fn print(HoldingsArgs { root, pid }: &HoldingsArgs) -> io::Result<()> {
    let leads = serde_json::from_reader(io::stdin().lock())?;
    Ok(serde_json::to_writer(io::stdout(), &Holdings::of(*pid, root, &leads)?)?)
}

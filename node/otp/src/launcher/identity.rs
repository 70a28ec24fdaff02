//! `relupd identify`: reports the node name and variables that a release would start with. Only its start script can
//! determine them, so the script runs up to the point where it would start the VM.

use super::arguments::{self, VmArguments};
use super::rehearsal::ScriptArgs;
use super::render::print_line;
use super::script::ErlexecTask;
use super::test_boot::all_arguments;
use super::{managed, slot};
use crate::root::peer_list::OwnAppIdentity;
use relupd_core::ids::Digest;
use relupd_host::files::{PathError, entries};
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::{execute, this_program};
use relupd_host::launcher::task::HostArgs;
use relupd_host::redact::fingerprint;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

/// Marks the result, because the script may also print output.
const MARK: &str = "identity: ";

/// The name of a VM without distribution.
pub(crate) const NO_NAME: &str = "nonode@nohost";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub name: String,
    /// Fingerprints, by name.
    pub variables: BTreeMap<String, Digest>,
    /// The nodes that have a Mnesia schema in the working directory.
    pub(crate) schemas: Vec<String>,
    /// Why the working directory could not be searched for schemas.
    pub(crate) search_failure: Option<String>,
}

impl Identity {
    /// Parses the output of `relupd identify`.
    pub(crate) fn read(output: &str) -> Option<Self> {
        serde_json::from_str(output.lines().rev().find_map(|line| line.strip_prefix(MARK))?).ok()
    }
}

pub fn identify(IdentifyArgs { script, host }: &IdentifyArgs) -> Result<(), LaunchError> {
    if host.host_since.is_some() {
        // Everything below reads the host variables from the environment.
        return Err(execute(
            this_program()?.arg("identify").args(script.words()).envs(host.variables(&script.app)?),
        ));
    }
    script.run(ErlexecTask::Identify)?;
    let layout = script.layout();
    let own = layout.tree(&script.release).release(&script.release).join("vm.args");
    report(VmArguments::of_file(own), &layout.peer_list(), &script.home)
}

/// Prints the identity of a VM that gets these arguments and the environment of this process.
pub(super) fn report(given: VmArguments, peer_list: &Path, home: &Path) -> Result<(), LaunchError> {
    let name = match managed::mode() {
        mode if mode.has_tls() => {
            OwnAppIdentity::read(peer_list, slot::own())
                .map_err(|source| io_error("read", peer_list, source))?
                .name
        }
        mode if mode.is_closed() => NO_NAME.to_owned(),
        _ => node_name(&all_arguments(given.flags, &mut Command::new("erlexec"))?.flags),
    };
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        Some((name.clone(), fingerprint(&name, value.to_str()?)))
    });
    let mut identity =
        Identity { name, variables: variables.collect(), schemas: Vec::new(), search_failure: None };
    // The name is still of use, because the daemon compares it with that of a running VM.
    match schemas_in(home) {
        Ok(schemas) => identity.schemas = schemas,
        Err(PathError { path, source }) => {
            identity.search_failure = Some(format!("cannot read {}: {source}", path.display()))
        }
    }
    let json = serde_json::to_string(&identity).expect("an identity contains only strings");
    print_line(&format!("{MARK}{json}"))
}

/// The nodes that have a Mnesia schema in this directory. Skips a schema that the app could not open either.
fn schemas_in(home: &Path) -> Result<Vec<String>, PathError> {
    let mut nodes = Vec::new();
    for path in entries(home)?.iter().map(std::fs::DirEntry::path) {
        let node = path.file_name().and_then(|name| name.to_str()?.strip_prefix("Mnesia."));
        if let Some(node) = node
            && path.join("schema.DAT").is_file()
        {
            nodes.push(node.to_owned());
        }
    }
    Ok(nodes)
}

/// `node()` of a VM with these arguments on this host.
pub(crate) fn node_name(arguments: &[OsString]) -> String {
    let own = &arguments[..arguments.iter().position(|word| word == "-extra").unwrap_or(arguments.len())];
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let hosts = [("-sname", host.split('.').next().unwrap_or_default()), ("-name", &host)];
    let named = hosts.into_iter().find_map(|(flag, host)| {
        let name = arguments::value(own, flag)?.to_string_lossy();
        Some(if name.contains('@') { name.into_owned() } else { format!("{name}@{host}") })
    });
    named.unwrap_or_else(|| NO_NAME.to_owned())
}

#[derive(Clone, Debug, clap::Args)]
pub struct IdentifyArgs {
    #[command(flatten)]
    pub script: ScriptArgs,
    #[command(flatten)]
    pub host: HostArgs,
}

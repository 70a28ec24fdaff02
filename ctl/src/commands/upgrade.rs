//! `relupctl upgrade`: manages the keys that sign packages for `relupctl cluster upgrade`. Only root on a host decides
//! which keys that host trusts; the cluster cannot.

use crate::connection::Target;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::files;
use crate::hosts::upgrade::keys::{trust, untrust};
use crate::output::{self, OutputFormat};
use crate::project::git::Git;
use crate::transfer::signer::{Signer, SignerArgs};
use clap::Subcommand;
use rcgen::{KeyPair, PKCS_ED25519};
use std::io::Write as _;
use std::path::PathBuf;

/// The default directory in which the daemon and the installer look for trusted keys.
const KEYS: &str = "/etc/relupd/upgrade-keys";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the public key of your package signing key
    ///
    /// Copy it to each host and run `relupctl upgrade trust` there. Without --key, this prints the public key of your
    /// operator identity.
    #[command(after_long_help = "Example:\n  relupctl upgrade key > oncall.pem")]
    Key {
        #[command(flatten)]
        signer: SignerArgs,
    },
    /// Generate a package signing key
    ///
    /// Use this if you have no operator identity, or want to keep the signing key offline.
    #[command(after_long_help = "Example:\n  relupctl upgrade new-key upgrade-key.pem")]
    NewKey {
        /// File to write the private key to; must not exist. Keep it secret
        file: PathBuf,
    },
    /// Trust a package signing key on this host
    ///
    /// Run this as root on each host, once per key. It does not need a running daemon.
    #[command(after_long_help = "Example:\n  relupctl upgrade trust oncall.pem")]
    Trust {
        /// File with the public key, as printed by `relupctl upgrade key`
        file: PathBuf,
        /// Name of the key on this host [default: the file name]
        #[arg(long)]
        name: Option<String>,
        /// Directory of trusted keys; must match `upgrade.keys` in relupd.toml
        #[arg(long, value_name = "DIR", default_value = KEYS)]
        keys: PathBuf,
    },
    /// Stop trusting a package signing key on this host
    ///
    /// Run this as root on each host when an operator leaves or a key leaks. It also removes copies of the key that have
    /// other names. It does not need a running daemon.
    #[command(after_long_help = "Example:\n  relupctl upgrade untrust oncall")]
    Untrust {
        /// Name of the key on this host; `relupctl setup` uses the operator's name, with - for each dot
        name: String,
        /// Directory of trusted keys; must match `upgrade.keys` in relupd.toml
        #[arg(long, value_name = "DIR", default_value = KEYS)]
        keys: PathBuf,
    },
}

/// Runs a command; none of them needs a daemon.
pub(crate) fn run(
    command: Command,
    target: anyhow::Result<Target>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    match command {
        Command::Key { signer } => {
            // With --key the identity is not needed, so errors in loading it are ignored.
            let target = if signer.key.is_some() { Target::Socket(PathBuf::new()) } else { target? };
            output::line(Signer::open(&signer, &target)?.public_key_pem().trim_end())?;
        }
        Command::NewKey { file } => {
            let key = KeyPair::generate_for(&PKCS_ED25519).context("cannot generate a key")?;
            let opened = files::create_private(&file);
            let mut opened = opened.with_context(|| format!("cannot create {}", file.display()))?;
            opened.write_all(key.serialize_pem().as_bytes())?;
            opened.sync_all()?;
            Git::exclude(&file)?;
            format.note(format!(
                "keep {0} secret; print its public key with `relupctl upgrade key --key {0}`",
                file.display()
            ));
        }
        Command::Trust { file, name, keys } => trust(&file, name, &keys, format)?,
        Command::Untrust { name, keys } => {
            let removed = untrust(&name, &keys)?;
            format.print(&serde_json::json!({ "removed": removed }), |_| {
                format!("this host no longer trusts relupd packages signed with {}", removed.join(" or "))
            })?;
        }
    }
    Ok(Exit::Done)
}

//! `relupctl upgrade`: manages the keys that sign packages for `relupctl cluster upgrade`. Only root on a host decides
//! which keys that host trusts; the cluster cannot.

use crate::connection::Target;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::files;
use crate::output::{self, OutputFormat};
use crate::project::git::Git;
use crate::transfer::signer::{Signer, SignerArgs};
use clap::Subcommand;
use rcgen::{KeyPair, PKCS_ED25519};
use relupd_core::{bail, ensure, message};
use relupd_release::saved;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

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
            Git::warn_unless_ignored(&file, format);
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

#[derive(Serialize)]
struct TrustedKey {
    file: PathBuf,
    changed: bool,
}

const PEM_BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
const PEM_END: &str = "-----END PUBLIC KEY-----";
const ED25519: &str = "MCowBQYDK2VwAyEA";

/// An Ed25519 public key is one line of PEM: a fixed 12-byte prefix, then the 32-byte key.
fn is_ed25519(line: &str) -> bool {
    let is_base64 = |b: u8| b.is_ascii_alphanumeric() || b"+/=".contains(&b);
    line.len() == 60 && line.starts_with(ED25519) && line.bytes().all(is_base64)
}

fn trust(file: &Path, name: Option<String>, keys: &Path, format: OutputFormat) -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "only root can trust a signing key";
        hint: "run this command as root on the host"
    );
    let text = files::read_text(file)?;
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let pem = format!("{}\n", lines.join("\n"));
    ensure!(
        matches!(lines[..], [PEM_BEGIN, key, PEM_END] if is_ed25519(key)),
        "{} is not an Ed25519 public key", file.display();
        hint: "use the output of `relupctl upgrade key`"
    );
    let stem = || file.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name = name.or_else(stem).unwrap_or_default();
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_".contains(&b);
    ensure!(
        !name.is_empty() && name.len() <= 64 && name.bytes().all(is_plain),
        "invalid key name {name:?}";
        hint: "pass a --name of up to 64 letters, digits, - and _"
    );
    let created = DirBuilder::new().recursive(true).mode(0o755).create(keys);
    created.with_context(|| format!("cannot create {}", keys.display()))?;
    fs::set_permissions(keys, Permissions::from_mode(0o755))?;
    let path = keys.join(format!("{name}.pem"));
    let changed = match fs::read_to_string(&path) {
        Ok(found) => found != pem,
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    if changed {
        let temporary = keys.join(format!(".{name}.new"));
        let mut out = File::options().write(true).create(true).truncate(true).mode(0o644).open(&temporary)?;
        out.set_permissions(Permissions::from_mode(0o644))?;
        out.write_all(pem.as_bytes())?;
        out.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(keys)?.sync_all()?;
    }
    format.print(&TrustedKey { file: path, changed }, trusted_text)
}

/// Returns the names under which the key was trusted.
fn untrust(name: &str, keys: &Path) -> anyhow::Result<Vec<String>> {
    let entries = match fs::read_dir(keys) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.and_then(Iterator::collect::<Result<Vec<_>, _>>),
    };
    let mut trusted = BTreeMap::new();
    for entry in entries.with_context(|| format!("cannot read {}", keys.display()))? {
        let (file, path) = (entry.file_name(), entry.path());
        if let Some(stem) = file.to_string_lossy().strip_suffix(".pem") {
            let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            // The daemon accepts a key however its file was saved, so a copy may differ in all but the key.
            let text = saved::text(&bytes).map(|text| text.split_whitespace().collect::<String>());
            let key =
                text.ok().and_then(|text| Some(text.split_once(ED25519)?.1.split('-').next()?.to_owned()));
            trusted.insert(stem.to_owned(), (key, path));
        }
    }
    let Some((key, _)) = trusted.get(name) else {
        ensure!(!trusted.is_empty(), "this host trusts no key in {}", keys.display());
        let names = Vec::from_iter(trusted.keys().map(String::as_str)).join(", ");
        bail!(
            "this host trusts no key named {name:?}"; hint: "if the key has another name, pass one of {names}"
        );
    };
    let mut copies: Vec<_> = trusted
        .iter()
        .filter(|(other, (found, _))| *other == name || (key.is_some() && found == key))
        .collect();
    // After an interruption, the name must still find the remaining copies.
    copies.sort_by_key(|(other, _)| *other == name);
    for (_, (_, path)) in &copies {
        fs::remove_file(path).with_context(
            || message!("cannot remove {}", path.display(); hint: "run this command as root on the host"),
        )?;
    }
    File::open(keys)?.sync_all()?;
    Ok(copies.into_iter().map(|(name, _)| name.clone()).collect())
}

fn trusted_text(key: &TrustedKey) -> String {
    let already = if key.changed { "" } else { " already" };
    format!("this host{already} trusts relupd packages signed with {}", key.file.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusting_a_key_removes_its_copies_and_no_other_key() {
        let keys = tempfile::tempdir().unwrap();
        let [ada, bob] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ED25519).unwrap().public_key_pem());
        let copy = format!("her laptop\n{}", ada.replace('\n', "\r\n"));
        for (file, pem) in [("ada.pem", ada), ("laptop.pem", copy), ("bob.pem", bob)] {
            fs::write(keys.path().join(file), pem).unwrap();
        }
        assert_eq!(untrust("ada", keys.path()).unwrap(), ["laptop", "ada"]);
        for unknown in ["ada", "./bob"] {
            let error = crate::error::describe(&untrust(unknown, keys.path()).unwrap_err()).line();
            assert!(error.ends_with("pass one of bob"), "{error}");
        }
    }

    #[test]
    fn the_output_names_the_trusted_key() {
        let trusted = |changed| trusted_text(&TrustedKey { file: "/etc/relupd/ada.pem".into(), changed });
        assert_eq!(trusted(true), "this host trusts relupd packages signed with /etc/relupd/ada.pem");
        assert_eq!(
            trusted(false),
            "this host already trusts relupd packages signed with /etc/relupd/ada.pem"
        );
    }
}

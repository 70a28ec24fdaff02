//! The keys that this host trusts to sign packages of relupd.

use crate::error::Context as _;
use crate::files;
use crate::output::OutputFormat;
use relupd_core::{bail, ensure, message};
use relupd_release::saved;
use relupd_sys::durable::{self, if_found};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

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

pub(crate) fn trust(
    file: &Path,
    name: Option<String>,
    keys: &Path,
    format: OutputFormat,
) -> anyhow::Result<()> {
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
    let found =
        if_found(fs::read_to_string(&path)).with_context(|| format!("cannot read {}", path.display()))?;
    let changed = found.is_none_or(|found| found != pem);
    if changed {
        durable::replace(&path, pem.as_bytes(), 0o644)?;
    }
    format.print(&TrustedKey { file: path, changed }, trusted_text)
}

/// Returns the names under which the key was trusted.
pub(crate) fn untrust(name: &str, keys: &Path) -> anyhow::Result<Vec<String>> {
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
    use rcgen::{KeyPair, PKCS_ED25519};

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

//! Reads user-written files, whatever their encoding and line endings, and manages the operator's identity directory:
//! private key, certificate, cluster CA and node addresses. Only its owner can read it, and the key never leaves it.

use anyhow::{Context as _, bail};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ED25519};
use relupd_proto::api::v1::AddOperatorResponse;
use relupd_release::saved;
use relupd_release::saved::read_at_most;
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The size limit for user-written input: specs, appups, tokens, keys and expressions.
pub(crate) const MAX_TEXT_MIB: u64 = 1;

pub(crate) fn read(path: &Path, mebibytes: u64) -> anyhow::Result<Vec<u8>> {
    File::open(path)
        .and_then(|file| read_at_most(file, mebibytes))
        .with_context(|| format!("cannot read {}", path.display()))
}

pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    saved::text(&read(path, MAX_TEXT_MIB)?).with_context(|| format!("cannot decode {}", path.display()))
}

/// Like [`read_text`], but returns `None` if the file does not exist.
pub(crate) fn read_optional_text(path: &Path) -> anyhow::Result<Option<String>> {
    match read_text(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if is_kind(&error, ErrorKind::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn read_stdin() -> anyhow::Result<String> {
    let bytes = read_at_most(io::stdin(), MAX_TEXT_MIB).context("cannot read stdin")?;
    saved::text(&bytes).context("cannot decode stdin")
}

pub(crate) fn is_kind(error: &anyhow::Error, kind: ErrorKind) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == kind)
}

/// Formats a TOML error, pointing out any look-alike character at its position, such as a typographic quote.
pub(crate) fn explain_toml(error: &toml::de::Error, text: &str) -> anyhow::Error {
    let at = error.span().and_then(|span| text.get(span.start..)).and_then(|rest| rest.lines().next());
    let note = at.and_then(saved::misleading).map(|what| format!("{what}\n")).unwrap_or_default();
    anyhow::anyhow!("{error}{note}")
}

const KEY: &str = "key.pem";
const CERTIFICATE: &str = "certificate.pem";
const AUTHORITY: &str = "ca.pem";
const PROFILE: &str = "operator.toml";

/// `operator.toml`, which holds nothing secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) name: String,
    /// The DNS name in every node's certificate.
    pub(crate) server_name: String,
    /// Node addresses, as IP:PORT.
    pub(crate) addresses: Vec<String>,
}

/// The contents of an identity directory, as needed for a TLS handshake.
pub(crate) struct Credentials {
    pub(crate) key: String,
    pub(crate) certificate: String,
    pub(crate) authority: String,
    pub(crate) profile: Profile,
}

/// Generates a key and a DER-encoded signing request for it.
pub(crate) fn new_key() -> anyhow::Result<(KeyPair, Vec<u8>)> {
    let key = KeyPair::generate_for(&PKCS_ED25519).context("cannot generate a key")?;
    let mut params = CertificateParams::default();
    // The CA sets the names.
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key).context("cannot create a signing request")?;
    Ok((key, request.der().to_vec()))
}

/// Creates the identity directory. Call this before anything is signed, to be sure that it is writable.
pub(crate) fn create_identity(directory: &Path) -> anyhow::Result<()> {
    DirBuilder::new().mode(0o700).create(directory).with_context(|| {
        format!("cannot create {}; hint: choose another path with --out", directory.display())
    })
}

pub(crate) fn write_identity(
    directory: &Path,
    key: &KeyPair,
    answer: &AddOperatorResponse,
) -> anyhow::Result<()> {
    let profile = Profile {
        name: answer.operator.as_ref().map(|operator| operator.name.clone()).unwrap_or_default(),
        server_name: answer.server_name.clone(),
        addresses: answer.addresses.clone(),
    };
    write_new(directory, KEY, &key.serialize_pem())?;
    write_new(directory, CERTIFICATE, &answer.certificate)?;
    write_new(directory, AUTHORITY, &answer.authority)?;
    write_new(directory, PROFILE, &toml::to_string(&profile)?)?;
    File::open(directory)?.sync_all()?;
    Ok(())
}

fn write_new(directory: &Path, name: &str, content: &str) -> anyhow::Result<()> {
    let path = directory.join(name);
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(content.as_bytes())?;
        file.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

pub(crate) fn read_credentials(directory: &Path) -> anyhow::Result<Credentials> {
    Ok(Credentials {
        key: read_pem(directory, KEY, "PRIVATE KEY")?,
        certificate: read_pem(directory, CERTIFICATE, "CERTIFICATE")?,
        authority: read_pem(directory, AUTHORITY, "CERTIFICATE")?,
        profile: read_profile(directory)?,
    })
}

pub(crate) fn read_profile(directory: &Path) -> anyhow::Result<Profile> {
    let text = read_part(directory, PROFILE)?;
    let path = directory.join(PROFILE);
    let profile: Profile = toml::from_str(&text).with_context(|| format!("invalid {}", path.display()))?;
    Ok(Profile { addresses: check_addresses(&profile.addresses, &path)?, ..profile })
}

/// Trims user-written addresses and checks that each has a port.
pub(crate) fn check_addresses(addresses: &[String], file: &Path) -> anyhow::Result<Vec<String>> {
    let addresses: Vec<String> = addresses.iter().map(|address| address.trim().to_owned()).collect();
    if let Some(address) = addresses.iter().find(|address| !address.contains(':')) {
        bail!("{address:?} in {} has no port; hint: add one, e.g. \"{address}:7400\"", file.display());
    }
    Ok(addresses)
}

/// Reads PEM keys or certificates, even if they were pasted indented or on a single line.
fn read_pem(directory: &Path, name: &str, kind: &str) -> anyhow::Result<String> {
    let text = read_part(directory, name)?;
    let (begin, end) = (format!("-----BEGIN {kind}-----"), format!("-----END {kind}-----"));
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let blocks = text.split(&begin).skip(1).filter_map(|rest| rest.split_once(&end)).map(|(content, _)| {
        let content: String = content.split_whitespace().collect();
        content.chars().all(is_base64).then(|| format!("{begin}\n{content}\n{end}\n"))
    });
    let blocks: Option<String> = blocks.collect();
    blocks.filter(|blocks| !blocks.is_empty()).with_context(|| {
        let path = directory.join(name);
        format!(
            "{} is incomplete; hint: copy it again, or create a new identity with `relupctl operator add`",
            path.display()
        )
    })
}

fn read_part(directory: &Path, name: &str) -> anyhow::Result<String> {
    read_text(&directory.join(name)).with_context(|| {
        format!("cannot load identity {}; hint: create one with `relupctl operator add`", directory.display())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Read as _;

    #[test]
    fn a_pasted_key_is_accepted_and_a_truncated_one_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            fs::write(directory.path().join(KEY), text).unwrap();
            read_pem(directory.path(), KEY, "PRIVATE KEY")
        };
        let clean = "-----BEGIN PRIVATE KEY-----\nMC4CAQ==\n-----END PRIVATE KEY-----\n";
        let indented = clean.replace('\n', "\r\n    ");
        for copied in [clean, &indented, &clean.replace('\n', " "), &format!("ada's key:\n{clean}")] {
            assert_eq!(read(copied).unwrap(), clean);
        }
        for damaged in ["", &clean[..50], &clean.replace("PRIVATE", "PUBLIC"), &clean.replace("MC4C", "M…C")]
        {
            let error = format!("{:#}", read(damaged).unwrap_err());
            assert!(error.contains("key.pem is incomplete"), "{error}");
        }
    }

    #[test]
    fn input_is_read_up_to_the_limit_and_endless_input_is_refused() {
        assert_eq!(read_at_most(io::repeat(b'x').take(1 << 20), 1).unwrap().len(), 1 << 20);
        let refusal = format!("{:#}", read_text(Path::new("/dev/zero")).unwrap_err());
        assert_eq!(refusal, "cannot read /dev/zero: size exceeds the limit of 1 MiB");
    }
}

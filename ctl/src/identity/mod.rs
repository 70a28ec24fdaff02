//! An operator's identity: private key, certificate, cluster CA and node addresses. It is a directory that only its
//! owner can read or, for CI, one line in an environment variable.

pub(crate) mod role;

use crate::error::Context as _;
use crate::error::suggestions::elsewhere;
use crate::files::{create_private, read_text, replace};
use crate::project::git::Git;
use data_encoding::BASE64URL_NOPAD;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ED25519};
use relupd_core::{bail, ensure, message};
use relupd_proto::api::v1::AddOperatorResponse;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File, Metadata};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// Holds an encoded identity. There is no flag for it, because other users can read a command's arguments.
pub(crate) const VARIABLE: &str = "RELUPCTL_IDENTITY_DATA";

/// Holds the encoded identity for the cluster that `deploy --from` reads.
pub(crate) const FROM_VARIABLE: &str = "RELUPCTL_FROM_IDENTITY_DATA";

/// Lets people and secret scanners recognize an encoded identity.
const PREFIX: &str = "relupd-identity-";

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

/// The public part of an identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issued {
    pub(crate) certificate: String,
    pub(crate) authority: String,
    pub(crate) profile: Profile,
}

impl From<&AddOperatorResponse> for Issued {
    fn from(added: &AddOperatorResponse) -> Self {
        let profile = Profile {
            name: added.operator.as_ref().map(|operator| operator.name.clone()).unwrap_or_default(),
            server_name: added.server_name.clone(),
            addresses: added.addresses.clone(),
        };
        Self { certificate: added.certificate.clone(), authority: added.authority.clone(), profile }
    }
}

/// Not `Debug`, so that the key cannot end up in a message.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) key: String,
    pub(crate) issued: Issued,
    /// Where it was read from, unless that was the environment.
    #[serde(skip)]
    pub(crate) directory: Option<PathBuf>,
}

impl Identity {
    pub(crate) fn read(directory: &Path) -> anyhow::Result<Self> {
        let profile = read_profile(directory)?;
        let key = read_pem(directory, KEY, "PRIVATE KEY")?;
        let certificate = read_pem(directory, CERTIFICATE, "CERTIFICATE")?;
        let authority = read_pem(directory, AUTHORITY, "CERTIFICATE")?;
        Ok(Self {
            key,
            issued: Issued { certificate, authority, profile },
            directory: Some(directory.to_owned()),
        })
    }

    /// `directory` comes from [`create_directory`].
    pub(crate) fn write(&self, directory: &Path) -> anyhow::Result<()> {
        write_new(directory, KEY, &self.key)?;
        write_new(directory, CERTIFICATE, &self.issued.certificate)?;
        write_new(directory, AUTHORITY, &self.issued.authority)?;
        write_new(directory, PROFILE, &toml::to_string(&self.issued.profile)?)?;
        Ok(File::open(directory)?.sync_all()?)
    }

    /// Whether a renewed certificate can be stored. Root could write anywhere, but would leave files that the
    /// directory's owner cannot read.
    pub(crate) fn is_writable(&self) -> bool {
        let is_own = |found: Metadata| found.uid() == geteuid().as_raw() && !found.permissions().readonly();
        self.directory.as_ref().is_some_and(|directory| {
            let is_file = |name| directory.join(name).symlink_metadata().is_ok_and(|found| found.is_file());
            directory.metadata().is_ok_and(is_own)
                && [CERTIFICATE, AUTHORITY].into_iter().all(is_file)
                && tempfile::tempfile_in(directory).is_ok()
        })
    }

    /// Stores whichever of the two is not empty. The key stays, so any mix of old and new files works.
    pub(crate) fn update(&mut self, authorities: &str, certificate: &str) -> anyhow::Result<()> {
        let directory = self.directory.as_ref().context("the identity is read-only")?;
        let Issued { authority: old_authorities, certificate: old_certificate, .. } = &mut self.issued;
        for (name, old, new) in
            [(AUTHORITY, old_authorities, authorities), (CERTIFICATE, old_certificate, certificate)]
        {
            if !new.is_empty() && without_whitespace(old) != without_whitespace(new) {
                let path = directory.join(name);
                replace(&path, new).with_context(|| format!("cannot write {}", path.display()))?;
                new.clone_into(old);
            }
        }
        Ok(())
    }

    /// The ID of its cluster, in lower case.
    pub(crate) fn cluster(&self) -> &str {
        self.issued.profile.server_name.split('.').next().unwrap_or_default()
    }

    pub(crate) fn has_key_of(&self, other: &Self) -> bool {
        without_whitespace(&self.key) == without_whitespace(&other.key)
    }

    pub(crate) fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.issued.profile.server_name == other.issued.profile.server_name
    }

    /// One line, in characters that CI systems can mask.
    pub(crate) fn encode(&self) -> anyhow::Result<String> {
        Ok(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&serde_json::to_vec(self)?)))
    }

    /// Ignores line breaks. The error never quotes the text.
    pub(crate) fn decode(variable: &str, text: &str) -> anyhow::Result<Self> {
        let hint = "set it to the output of `relupctl operator add NAME --role operator --print`";
        let text = without_whitespace(text);
        ensure!(!text.is_empty(), "{variable} is empty"; hint: "{hint}");
        let json = text.strip_prefix(PREFIX).and_then(|rest| BASE64URL_NOPAD.decode(rest.as_bytes()).ok());
        json.and_then(|json| serde_json::from_slice(&json).ok())
            .with_context(|| message!("{variable} does not hold a complete identity"; hint: "{hint}"))
    }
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
pub(crate) fn create_directory(directory: &Path) -> anyhow::Result<()> {
    let hint = "choose another path with --out";
    let created = DirBuilder::new().mode(0o700).create(directory);
    created.with_context(|| message!("cannot create {}", directory.display(); hint: "{hint}"))?;
    // No rule makes git ignore a file that it already tracks.
    if Git(directory).files(&["--cached", "--", KEY]).is_ok_and(|tracked| !tracked.is_empty()) {
        std::fs::remove_dir(directory)?;
        bail!(
            "git tracks {}, and would commit the new key", directory.join(KEY).display();
            hint: "remove it with `git rm --cached`, or {hint}"
        );
    }
    // This rule moves with the directory, and overrides those of any repository around it.
    write_new(directory, ".gitignore", "*\n")
}

fn write_new(directory: &Path, name: &str, content: &str) -> anyhow::Result<()> {
    let path = directory.join(name);
    create_private(&path)
        .and_then(|mut file| file.write_all(content.as_bytes()).and_then(|()| file.sync_all()))
        .with_context(|| format!("cannot write {}", path.display()))
}

fn read_profile(directory: &Path) -> anyhow::Result<Profile> {
    let text = read_part(directory, PROFILE)?;
    let path = directory.join(PROFILE);
    let profile: Profile = toml::from_str(&text).with_context(|| format!("invalid {}", path.display()))?;
    Ok(Profile { addresses: check_addresses(&profile.addresses, &path)?, ..profile })
}

/// Trims user-written addresses and checks that each has a port.
pub(crate) fn check_addresses(addresses: &[String], file: &Path) -> anyhow::Result<Vec<String>> {
    let addresses: Vec<String> = addresses.iter().map(|address| address.trim().to_owned()).collect();
    if let Some(address) = addresses.iter().find(|address| !address.contains(':')) {
        bail!("{address:?} in {} has no port", file.display(); hint: "add one, e.g. \"{address}:7400\"");
    }
    Ok(addresses)
}

/// Reads PEM keys or certificates, even if they were pasted indented or on a single line.
fn read_pem(directory: &Path, name: &str, kind: &str) -> anyhow::Result<String> {
    let text = read_part(directory, name)?;
    let (begin, end) = (format!("-----BEGIN {kind}-----"), format!("-----END {kind}-----"));
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let blocks = text.split(&begin).skip(1).filter_map(|rest| rest.split_once(&end)).map(|(content, _)| {
        let content = without_whitespace(content);
        content.chars().all(is_base64).then(|| format!("{begin}\n{content}\n{end}\n"))
    });
    let blocks: Option<String> = blocks.collect();
    blocks.filter(|blocks| !blocks.is_empty()).with_context(|| {
        let path = directory.join(name);
        message!(
            "{} is incomplete", path.display();
            hint: "{}", elsewhere("copy it again, or ask an admin to run `relupctl operator add NAME --role ROLE`")
        )
    })
}

fn without_whitespace(text: &str) -> String {
    text.split_whitespace().collect()
}

fn read_part(directory: &Path, name: &str) -> anyhow::Result<String> {
    read_text(&directory.join(name)).with_context(|| {
        message!(
            "cannot load identity {}", directory.display();
            hint: "{}", elsewhere("an admin can create one with `relupctl operator add NAME --role ROLE`")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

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
    fn an_encoded_identity_survives_wrapping_and_a_damaged_one_is_not_quoted() {
        let profile = Profile { name: "ci".into(), server_name: "a".into(), addresses: vec!["b:1".into()] };
        let issued = Issued { certificate: "c\n".into(), authority: "d\n".into(), profile };
        let line =
            Identity { key: "secret".into(), issued: issued.clone(), directory: None }.encode().unwrap();
        let wrapped = Identity::decode(VARIABLE, &format!(" {}\r\n{}\n", &line[..30], &line[30..])).unwrap();
        assert_eq!((&*wrapped.key, wrapped.issued), ("secret", issued));
        assert_eq!(crate::error::private_keys::masked(&line), "[private key]");
        for damaged in ["", &line[..line.len() - 4], &line[1..], &format!("{line}…")] {
            let error = format!("{:#}", Identity::decode(VARIABLE, damaged).err().unwrap());
            assert!(error.starts_with(VARIABLE) && !error.contains(&line[20..28]), "{error}");
        }
    }
}

//! Writes the file of a backup, in the age format unless the user has asked for a clear one.

#![expect(deprecated, reason = "users still have ssh and X25519 keys, which are not post-quantum")]

use super::login_key::LoginKey;
use crate::error::Context as _;
use crate::files::{self, NewFile};
use crate::output::human;
use age::ssh::ParseRecipientKeyError;
use age::stream::StreamWriter;
use age::{Identity, Recipient, pq, x25519};
use relupd_core::{Message, bail, ensure};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, Write};
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};

/// Each of these occurs in one kind of private key file.
const PRIVATE_KEY_SIGNS: [&str; 4] =
    ["PRIVATE KEY-", "AGE-SECRET-KEY-", "AGE-PLUGIN-", "PuTTY-User-Key-File"];

const PASS_PUBLIC_KEY: &str =
    "pass the public key: the .pub file of an ssh key, or the output of `age-keygen -y`";

/// The type is named because ssh-keygen's default is ECDSA since OpenSSH 10.7, and age cannot use that.
const CREATE_SSH_KEY: &str =
    "create a key with `ssh-keygen -t ed25519 -f ~/.ssh/relupd-backup`, and pass its .pub file";

/// The way out if a backup has no key.
pub(crate) const CHOOSE_KEY: &str = "create a key with `ssh-keygen -t ed25519 -f ~/.ssh/relupd-backup`, and pass \
    `--encrypt-to ~/.ssh/relupd-backup.pub`; to write the CA's key and all secrets in the clear, pass --unencrypted";

/// One line of a file of public keys.
pub(super) struct PublicKey {
    recipient: Box<dyn Recipient>,
    is_post_quantum: bool,
}

/// The keys of `--encrypt-to`. Without any, the backup is not encrypted.
#[derive(Default)]
pub(crate) struct PublicKeys(Vec<PublicKey>);

impl PublicKeys {
    pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let mut keys = Vec::new();
        for path in paths {
            let text = read_key_file("--encrypt-to", path)?;
            keys.extend(parse_keys(&text).with_context(|| format!("cannot encrypt to {}", path.display()))?);
        }
        let keys = Self(keys);
        ensure!(
            !keys.has_post_quantum() || keys.0.iter().all(|key| key.is_post_quantum),
            "age cannot encrypt one file to both post-quantum keys (age1pq1...) and ssh or classic age keys";
            hint: "pass keys of one kind, or take one backup for each kind; `age-keygen -pq=false` creates a classic key"
        );
        Ok(keys)
    }

    fn has_post_quantum(&self) -> bool {
        self.0.iter().any(|key| key.is_post_quantum)
    }

    /// Generates a key pair that age allows beside these keys.
    fn generate_alike(&self) -> (Box<dyn Identity>, Box<dyn Recipient>) {
        if self.has_post_quantum() {
            let key = pq::Identity::generate();
            let public = key.to_public();
            (Box::new(key), Box::new(public))
        } else {
            let key = x25519::Identity::generate();
            let public = key.to_public();
            (Box::new(key), Box::new(public))
        }
    }
}

/// Users of other tools pass the key itself. A private one must not be quoted as the name of a missing file.
pub(super) fn read_key_file(option: &str, path: &Path) -> anyhow::Result<String> {
    let name = path.to_string_lossy();
    let is_key = has_private_key(&name) || name.starts_with("age1") || name.contains(" AAAA");
    ensure!(
        !is_key || path.exists(),
        "{option} takes a file, not the key itself";
        hint: "save the key in a file, and pass its path"
    );
    files::read_text(path)
}

fn has_private_key(text: &str) -> bool {
    PRIVATE_KEY_SIGNS.iter().any(|sign| text.contains(sign))
}

/// No line is skipped, because its owner could not restore the backup. Errors quote nothing that may be a secret.
pub(super) fn parse_keys(text: &str) -> anyhow::Result<Vec<PublicKey>> {
    ensure!(
        !has_private_key(text),
        "it has a private key";
        hint: "{PASS_PUBLIC_KEY}"
    );
    ensure!(
        !text.contains("BEGIN SSH2 PUBLIC KEY"),
        "it is not in the format of OpenSSH";
        hint: "convert it with `ssh-keygen -i -f FILE`"
    );
    let mut keys = Vec::new();
    for (index, line) in text.split(['\n', '\r']).enumerate() {
        // Files that were concatenated have a byte-order mark in the middle.
        let line = line.trim_start_matches('\u{feff}').trim();
        if !line.is_empty() && !line.starts_with('#') {
            keys.push(parse_key(line).with_context(|| format!("line {}", index + 1))?);
        }
    }
    ensure!(!keys.is_empty(), "it has no key"; hint: "{PASS_PUBLIC_KEY}");
    Ok(keys)
}

fn parse_key(line: &str) -> Result<PublicKey, Message> {
    let mut words = line.split_whitespace();
    let first = words.next().unwrap_or_default();
    if let Ok(key) = first.parse::<pq::Recipient>() {
        return Ok(PublicKey { recipient: Box::new(key), is_post_quantum: true });
    }
    if let Ok(key) = first.parse::<x25519::Recipient>() {
        return Ok(PublicKey { recipient: Box::new(key), is_post_quantum: false });
    }
    let second = words.next().unwrap_or_default();
    match format!("{first} {second}").parse::<age::ssh::Recipient>() {
        Ok(key) => Ok(PublicKey { recipient: Box::new(key), is_post_quantum: false }),
        Err(ParseRecipientKeyError::RsaModulusTooSmall | ParseRecipientKeyError::RsaModulusTooLarge) => {
            bail!("an RSA key must have 2048 to 4096 bits"; hint: "{CREATE_SSH_KEY}")
        }
        // The library reports a damaged key of a supported type in the same way.
        Err(ParseRecipientKeyError::Unsupported(kind)) if kind != "ssh-rsa" && kind != "ssh-ed25519" => {
            bail!("keys of type {kind} are not supported"; hint: "{CREATE_SSH_KEY}")
        }
        Err(_) => bail!("expected a complete public key"; hint: "{PASS_PUBLIC_KEY}"),
    }
}

/// A backup that gets its name only once it is complete. It is encrypted before it reaches the disk.
pub(crate) struct NewBackup {
    file: NewFile,
    keys: PublicKeys,
    /// The private file of the login's ssh key, if the backup is encrypted to that.
    login_key: Option<PathBuf>,
    /// The user's private keys may be elsewhere, so the file is also encrypted to this one, to read it back and check
    /// it. It exists only in the memory of this process.
    check_key: (Box<dyn Identity>, Box<dyn Recipient>),
}

impl NewBackup {
    pub(crate) fn create(path: &Path, keys: PublicKeys) -> anyhow::Result<Self> {
        Ok(Self { file: NewFile::create(path)?, check_key: keys.generate_alike(), keys, login_key: None })
    }

    /// Call this before anything is written.
    pub(super) fn encrypt_to_login(&mut self, LoginKey { path, recipient }: LoginKey) {
        self.keys.0.push(PublicKey { recipient: Box::new(recipient), is_post_quantum: false });
        self.login_key = Some(path);
    }

    pub(super) fn login_key(&self) -> Option<&Path> {
        self.login_key.as_deref()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.keys.0.is_empty()
    }

    /// The end of the line that reports the backup.
    pub(crate) fn protection(&self) -> String {
        if let Some(path) = &self.login_key {
            return format!(
                "encrypted to your ssh key {}, without which nobody can restore it",
                path.display()
            );
        }
        if self.is_encrypted() {
            return format!("encrypted to {}", human::count(self.keys.0.len(), "key"));
        }
        "it is not encrypted, so keep it secret".to_owned()
    }

    pub(crate) fn writer(&mut self) -> anyhow::Result<Writer<'_>> {
        if !self.is_encrypted() {
            return Ok(Writer::Clear(self.file.content()));
        }
        let (_, check_key) = &self.check_key;
        let mut keys: Vec<&dyn Recipient> = vec![check_key.as_ref()];
        for key in &self.keys.0 {
            keys.push(key.recipient.as_ref());
        }
        let encryptor = age::Encryptor::with_recipients(keys.into_iter())?;
        Ok(Writer::Encrypted(Box::new(encryptor.wrap_output(self.file.content())?)))
    }

    pub(crate) fn size(&mut self) -> io::Result<u64> {
        Ok(self.file.content().metadata()?.len())
    }

    /// Reads back what has been written.
    pub(crate) fn reader(&mut self) -> anyhow::Result<Box<dyn Read + '_>> {
        self.file.content().rewind()?;
        if !self.is_encrypted() {
            return Ok(Box::new(self.file.content()));
        }
        let (key, _) = &self.check_key;
        let decryptor = age::Decryptor::new(BufReader::new(self.file.content()))?;
        Ok(Box::new(decryptor.decrypt(std::iter::once(key.as_ref() as &dyn Identity))?))
    }

    /// Returns the size of the file.
    pub(crate) fn finish(self) -> anyhow::Result<u64> {
        // The content is copied to a temporary name first, which Ctrl-C would leave behind.
        let _ignored = signal(SignalKind::interrupt())?;
        self.file.finish()
    }
}

pub(crate) enum Writer<'a> {
    Clear(&'a mut File),
    Encrypted(Box<StreamWriter<&'a mut File>>),
}

impl Writer<'_> {
    /// An encrypted file is incomplete without this.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::Clear(_) => Ok(()),
            Self::Encrypted(stream) => (*stream).finish().map(|_| ()),
        }
    }
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Clear(file) => file.write(bytes),
            Self::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Clear(file) => file.flush(),
            Self::Encrypted(stream) => stream.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::describe;
    use age::secrecy::ExposeSecret as _;

    fn public_key() -> String {
        x25519::Identity::generate().to_public().to_string()
    }

    #[test]
    fn every_key_of_a_file_is_used() {
        let text = format!("# the team\n\n  {} alice\r\u{feff}{}\t\n", public_key(), public_key());
        assert_eq!(parse_keys(&text).unwrap().len(), 2);
    }

    #[test]
    fn a_refusal_quotes_nothing_of_the_file() {
        let private = x25519::Identity::generate().to_string();
        for (text, expected) in [
            (format!("# public key: {}\n{}", public_key(), private.expose_secret()), "it has a private key"),
            (format!("{}\nhunter2", public_key()), "line 2: expected a complete public key"),
            (public_key()[..40].to_owned(), "line 1: expected a complete public key"),
            ("ssh-rsa AAAAB3NzaC1yc2EAAAAD".to_owned(), "line 1: expected a complete public key"),
            ("# nobody\n".to_owned(), "it has no key"),
        ] {
            assert_eq!(describe(&parse_keys(&text).err().unwrap()).text, expected);
        }
        let error = PublicKeys::read(&[PathBuf::from(private.expose_secret())]).err().unwrap();
        assert_eq!(describe(&error).text, "--encrypt-to takes a file, not the key itself");
    }

    #[test]
    fn an_unfinished_backup_has_no_name_and_no_clear_text_but_can_be_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let keys = PublicKeys(parse_keys(&public_key()).unwrap());
        let mut backup = NewBackup::create(&directory.path().join("backup"), keys).unwrap();
        let secrets = "hunter2 ".repeat(20_000);
        let mut writer = backup.writer().unwrap();
        writer.write_all(secrets.as_bytes()).unwrap();
        writer.finish().unwrap();
        assert_eq!(io::read_to_string(backup.reader().unwrap()).unwrap(), secrets);

        let mut on_disk = Vec::new();
        backup.file.content().rewind().unwrap();
        backup.file.content().read_to_end(&mut on_disk).unwrap();
        assert!(on_disk.len() > secrets.len());
        assert!(!String::from_utf8_lossy(&on_disk).contains("hunter2"));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

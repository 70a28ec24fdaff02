//! Recognizes an encrypted backup, and decrypts it while it is read.

use super::backup_encrypt::{parse_keys, read_key_file};
use crate::error::Context as _;
use crate::output::OutputFormat;
use crate::prompt::hidden::hidden_line;
use age::secrecy::SecretString;
use age::ssh::{EncryptedKey, UnsupportedKey};
use age::stream::StreamReader;
use age::{DecryptError, Identity, pq, x25519};
use relupd_core::{Message, bail, ensure, message};
use std::io::{self, BufReader, ErrorKind, IsTerminal as _, Read};
use std::path::{Path, PathBuf};

/// This many bytes tell whether a file is encrypted.
pub(super) const START_LENGTH: u64 = 32;

const AGE: &[u8] = b"age-encryption.org/";

/// The `age` program writes this with `--armor`.
const AGE_AS_TEXT: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE";

const TRUNCATED: &str = "it is truncated, or has been changed";
const USE_AGE: &str =
    "decrypt it with the age program, and pipe that to this command, with /dev/stdin as the file";
const PASS_PRIVATE_KEY: &str = "pass an ssh key such as ~/.ssh/relupd-backup, or a file from age-keygen";

/// The key of `--decrypt-with`. A file from `age-keygen` may have several.
pub(crate) struct PrivateKey {
    path: PathBuf,
    identities: Vec<Box<dyn Identity>>,
}

impl PrivateKey {
    /// Returns `None` if the backup, which begins with `start`, is not encrypted.
    pub(crate) async fn for_backup(
        backup: &Path,
        start: &[u8],
        key: Option<&Path>,
        format: OutputFormat,
    ) -> anyhow::Result<Option<Self>> {
        let name = backup.display();
        ensure!(!start.starts_with(AGE_AS_TEXT), "{name} is encrypted in the text format of age"; hint: "{USE_AGE}");
        if !start.starts_with(AGE) {
            if key.is_some() {
                format.note(format!("warning: {name} is not encrypted, so --decrypt-with is ignored"));
            }
            return Ok(None);
        }
        let Some(path) = key else {
            bail!("{name} is encrypted"; hint: "pass --decrypt-with and the file of your private key")
        };
        let text = read_key_file("--decrypt-with", path)?;
        let identities =
            unlock(path, &text).await.with_context(|| format!("cannot decrypt with {}", path.display()))?;
        Ok(Some(Self { path: path.to_owned(), identities }))
    }

    pub(crate) fn decrypt<R: Read>(&self, backup: R) -> Result<Decrypted<R>, Message> {
        let decryptor = age::Decryptor::new(BufReader::new(backup)).map_err(|error| self.explain(&error))?;
        ensure!(!decryptor.is_scrypt(), "it was encrypted with a passphrase, not to a key"; hint: "{USE_AGE}");
        let identities = self.identities.iter().map(|identity| identity.as_ref() as &dyn Identity);
        decryptor.decrypt(identities).map(Decrypted).map_err(|error| self.explain(&error))
    }

    fn explain(&self, error: &DecryptError) -> Message {
        match error {
            DecryptError::NoMatchingKeys => message!(
                "it was not encrypted to the key in {}", self.path.display();
                hint: "pass the private key of one of the public keys that --encrypt-to named, or else the ssh key of the login that took it"
            ),
            DecryptError::UnknownFormat => {
                message!("it has a newer version of the age format"; hint: "{USE_AGE}")
            }
            DecryptError::Io(error) if error.kind() != ErrorKind::UnexpectedEof => message!("{error}"),
            _ => message!("{TRUNCATED}"; hint: "use another copy"),
        }
    }
}

/// The content of an encrypted file. No byte is returned before it has been authenticated.
pub(crate) struct Decrypted<R>(StreamReader<BufReader<R>>);

impl<R: Read> Read for Decrypted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            // The library's "decryption error" would make users suspect their key.
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => io::Error::other(TRUNCATED),
            _ => error,
        })
    }
}

/// Parses a key file, and asks for its passphrase if it has one. Errors quote nothing of the file.
async fn unlock(path: &Path, text: &str) -> anyhow::Result<Vec<Box<dyn Identity>>> {
    ensure!(parse_keys(text).is_err(), "it is a public key"; hint: "{PASS_PRIVATE_KEY}");
    let lines = Vec::from_iter(text.trim().lines().map(str::trim));
    let mut identities: Vec<Box<dyn Identity>> = Vec::new();
    for line in &lines {
        if let Ok(identity) = line.parse::<pq::Identity>() {
            identities.push(Box::new(identity));
        } else if let Ok(identity) = line.parse::<x25519::Identity>() {
            identities.push(Box::new(identity));
        }
    }
    if !identities.is_empty() {
        return Ok(identities);
    }
    let trimmed = lines.join("\n") + "\n";
    let identity = match age::ssh::Identity::from_buffer(trimmed.as_bytes(), None) {
        Ok(age::ssh::Identity::Encrypted(locked)) => ask_for_passphrase(path, &locked).await?,
        Ok(age::ssh::Identity::Unsupported(
            UnsupportedKey::EncryptedPem | UnsupportedKey::EncryptedSsh(_),
        )) => {
            bail!("its passphrase protects it in an unsupported way"; hint: "convert a copy with `ssh-keygen -p -f FILE`")
        }
        Ok(age::ssh::Identity::Unsupported(_)) => {
            bail!("only Ed25519 and RSA keys are supported, and no hardware keys"; hint: "{PASS_PRIVATE_KEY}")
        }
        Ok(identity) => identity,
        Err(_) => bail!("it is not a complete private key of ssh or age"; hint: "{PASS_PRIVATE_KEY}"),
    };
    identities.push(Box::new(identity));
    Ok(identities)
}

async fn ask_for_passphrase(path: &Path, locked: &EncryptedKey) -> anyhow::Result<age::ssh::Identity> {
    ensure!(
        io::stdin().is_terminal(),
        "it has a passphrase, but stdin is not a terminal";
        hint: "run this in a terminal, or use a key without a passphrase"
    );
    let typed = hidden_line(&format!("passphrase for {}: ", path.display())).await?;
    let passphrase = typed.map(SecretString::from);
    let key = passphrase.and_then(|passphrase| locked.decrypt(passphrase).ok());
    key.map(age::ssh::Identity::from)
        .context(message!("the passphrase is wrong"; hint: "run this command again"))
}

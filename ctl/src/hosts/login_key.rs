//! Finds the ssh key with which the user logs in to a host. A backup is encrypted to it by default, but only if its
//! private file is on this computer, because a key in an agent or on a token cannot decrypt.

#![expect(deprecated, reason = "an ssh key is not post-quantum")]

use crate::ssh::Host;
use relupd_core::{Message, message};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// ssh logs this before it needs the key's passphrase.
const ACCEPTED: &str = "Server accepts key: ";

pub(super) struct LoginKey {
    /// The private file.
    pub(super) path: PathBuf,
    pub(super) recipient: age::ssh::Recipient,
}

impl LoginKey {
    pub(super) async fn of(host: &Host) -> Result<Self, Message> {
        let log = host.login_log().await;
        let (name, fingerprint) =
            accepted_key(&log).ok_or_else(|| message!("the login to {host} uses no ssh key"))?;
        // ssh names a key in an agent by its comment, unless the configuration also has its file.
        let mut files = std::iter::once(PathBuf::from(name)).chain(key_files());
        let found = files.find_map(|path| {
            let identity = age::ssh::Identity::from_buffer(fs::read(&path).ok()?.as_slice(), None).ok()?;
            has_fingerprint(&path, fingerprint).then_some((path, identity))
        });
        let (path, identity) = found
            .ok_or_else(|| message!("the private file of your ssh key for {host} is not on this computer"))?;
        let recipient = age::ssh::Recipient::try_from(identity).map_err(|_| {
            message!("your ssh key {} is not an Ed25519 or RSA key that can decrypt a backup", path.display())
        })?;
        Ok(Self { path, recipient })
    }
}

/// The file or comment of the key that the host has accepted, and its fingerprint. A jump host's comes earlier.
fn accepted_key(log: &str) -> Option<(&str, &str)> {
    let (_, of_host) = log.rsplit_once("Authenticating to ")?;
    let (_, key) = of_host.lines().rev().find_map(|line| line.split_once(ACCEPTED))?;
    let (name_and_type, rest) = key.split_at(key.rfind(" SHA256:")?);
    let (name, _) = name_and_type.rsplit_once(' ').unwrap_or_default();
    Some((name, rest.split_whitespace().next()?))
}

/// The files in `~/.ssh` that have a public key beside them.
fn key_files() -> Vec<PathBuf> {
    let directory = std::env::var_os("HOME").map(|home| Path::new(&home).join(".ssh"));
    let entries =
        directory.and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten().flatten();
    let public =
        entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|end| end == "pub"));
    public.map(|path| path.with_extension("")).collect()
}

fn has_fingerprint(path: &Path, fingerprint: &str) -> bool {
    let listed = Command::new("ssh-keygen").arg("-lf").arg(path).stdin(Stdio::null()).output();
    listed.is_ok_and(|listed| String::from_utf8_lossy(&listed.stdout).contains(fingerprint))
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUMP: &str = "debug1: Authenticating to jump:22 as 'ada'\r\n\
                        debug1: Server accepts key: /home/ada/.ssh/jump RSA SHA256:aaa explicit\r\n\
                        debug1: Authenticating to web:22 as 'root'\r\n";

    #[test]
    fn the_key_is_the_one_that_the_host_itself_accepts() {
        let log = format!(
            "{JUMP}debug1: Server accepts key: /home/ada/my key ED25519 SHA256:bbb explicit agent\r\n"
        );
        assert_eq!(accepted_key(&log), Some(("/home/ada/my key", "SHA256:bbb")));
        assert_eq!(accepted_key(JUMP), None);
    }
}

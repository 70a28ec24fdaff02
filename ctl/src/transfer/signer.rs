//! Signs the packages with which relupd upgrades itself.

use crate::connection::Target;
use crate::error::Context as _;
use crate::files;
use clap::Args;
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData as _, SigningKey as _};
use relupd_core::{bail, ensure};
use relupd_release::Digest;
use std::path::PathBuf;

#[derive(Debug, Default, Args)]
pub(crate) struct SignerArgs {
    /// Ed25519 signing key in PEM format [default: the key of your operator identity]
    #[arg(long, value_name = "FILE", env = "RELUPCTL_UPGRADE_KEY", hide_env_values = true)]
    pub(crate) key: Option<PathBuf>,
}

pub(crate) struct Signer(KeyPair);

impl Signer {
    /// Loads the key given with --key, or else the operator's own key.
    pub(crate) fn open(args: &SignerArgs, target: &Target) -> anyhow::Result<Self> {
        let pem = match (&args.key, target) {
            (Some(path), _) => files::read_text(path)?,
            (None, Target::Remote(remote)) => remote.identity.key.clone(),
            (None, Target::Socket(_)) => bail!(
                "no signing key";
                hint: "pass --identity DIR, or --key FILE (create one with `relupctl upgrade new-key FILE`)"
            ),
        };
        let key = KeyPair::from_pem(&pem).context("cannot load the signing key")?;
        ensure!(key.is_compatible(&PKCS_ED25519), "the signing key is not an Ed25519 key");
        Ok(Self(key))
    }

    pub(crate) fn sign(&self, text: &str) -> anyhow::Result<Vec<u8>> {
        self.0.sign(text.as_bytes()).context("cannot sign the package")
    }

    pub(crate) fn public_key_pem(&self) -> String {
        self.0.public_key_pem()
    }

    /// The digest by which hosts identify the key.
    pub(crate) fn fingerprint(&self) -> String {
        Digest::of(self.0.der_bytes()).to_string()
    }
}

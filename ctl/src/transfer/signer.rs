//! Signs the packages with which relupd upgrades itself.

use crate::connection::Target;
use crate::error::Context as _;
use crate::files;
use clap::Args;
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData as _, SigningKey as _};
use relupd_core::{bail, ensure, message};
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
        let key = match (&args.key, target) {
            (Some(path), _) => KeyPair::from_pem(&files::read_text(path)?).with_context(|| {
                message!(
                    "cannot load the signing key from {}", path.display();
                    hint: "pass a private key that `relupctl upgrade new-key FILE` has created"
                )
            })?,
            (None, Target::Remote(remote)) => {
                KeyPair::from_pem(&remote.identity.key).context("cannot load your identity's key")?
            }
            (None, Target::Socket(_)) => bail!(
                "no signing key";
                hint: "pass --identity DIR, or --key FILE (create one with `relupctl upgrade new-key FILE`)"
            ),
        };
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

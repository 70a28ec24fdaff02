//! Sets one secret, for `set` and for `import`.

use crate::connection::{Session, answer, present};
use relupd_core::spec::Reference;
use relupd_core::{bail, message};
use relupd_proto::api::v1;
use serde::Serialize;

pub(super) async fn set_secret(
    session: &Session,
    app: &str,
    name: &str,
    value: Vec<u8>,
) -> anyhow::Result<SetSecret> {
    let request = v1::SetSecretRequest { app: app.to_owned(), name: name.to_owned(), value };
    let v1::SetSecretResponse { secret, unchanged, replaced } =
        answer(session.apps().set_secret(request).await)?;
    Ok(SetSecret { secret: present(secret)?, unchanged, replaced })
}

/// Refuses a value that is only another tool's reference, which anybody could guess.
pub(super) fn refuse_reference(name: &str, value: &str) -> anyhow::Result<()> {
    let Some(reference) = Reference::of_whole(value.trim()) else { return Ok(()) };
    bail!(
        "{name} was not set: its value is {reference}, which relupd does not resolve";
        hint: "pipe the real value in; if this text is the secret itself, import it from a file, in single quotes"
    )
}

/// A random password can contain such text, so it is not refused.
pub(super) fn warn_of_reference(session: &Session, name: &str, value: &str) {
    if let Some(reference) = Reference::find(value) {
        session.format.note(message!(
            "warning: {name} seems to contain {reference}, but is stored literally";
            hint: "if this text is not the secret itself, set the real value"
        ));
    }
}

#[derive(Serialize)]
pub(super) struct SetSecret {
    #[serde(flatten)]
    pub(super) secret: v1::Secret,
    unchanged: bool,
    replaced: bool,
}

impl SetSecret {
    pub(super) fn text(&self, app: &str) -> String {
        let how = if self.unchanged {
            "unchanged"
        } else if self.replaced {
            "replaced"
        } else {
            "set"
        };
        format!("secret {} {how} for app {app}\n", self.secret.name)
    }
}

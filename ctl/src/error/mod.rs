//! Errors and exit codes. This file builds errors with hints, and formats them as text and JSON.

pub(crate) mod exit;
pub(crate) mod private_keys;
pub(crate) mod suggestions;

use exit::ServerError;
use miette::Diagnostic;
use private_keys::masked;
use relupd_core::Message;
use relupd_core::spec::InvalidSecret;
use relupd_proto::api::v1;
use relupd_release::archive::ArchiveError;
use relupd_release::manifest::ManifestError;
use relupd_release::package::PackageError;
use relupd_release::saved::NotUtf8;
use serde::Serialize;
use suggestions::on_this_cluster;

use std::error::Error;
use std::io;

/// Says what failed, in front of an error or in place of a missing value.
pub(crate) trait Context<T>: Sized {
    fn with_context<M: Into<Message>>(self, message: impl FnOnce() -> M) -> anyhow::Result<T>;

    fn context(self, message: impl Into<Message>) -> anyhow::Result<T> {
        self.with_context(|| message)
    }
}

impl<T> Context<T> for Option<T> {
    fn with_context<M: Into<Message>>(self, message: impl FnOnce() -> M) -> anyhow::Result<T> {
        self.ok_or_else(|| message().into().into())
    }
}

impl<T, E: Into<anyhow::Error>> Context<T> for Result<T, E> {
    fn with_context<M: Into<Message>>(self, message: impl FnOnce() -> M) -> anyhow::Result<T> {
        self.map_err(|error| match message().into() {
            message if message.hints().next().is_none() => error.into().context(message.text),
            message => Hinted { message, source: error.into() }.into(),
        })
    }
}

/// A context with hints. Unlike `anyhow`'s, it can be recognized anywhere in a chain. It hides its source from
/// `anyhow::Error::downcast_ref`, so search `chain()` for that.
#[derive(Debug, thiserror::Error, Diagnostic)]
#[error("{message}")]
#[diagnostic(forward(message))]
struct Hinted {
    message: Message,
    source: anyhow::Error,
}

/// Describes an error: the outermost text first, then each cause once, then every hint. Private keys are masked.
pub(crate) fn describe(error: &anyhow::Error) -> Message {
    let mut texts: Vec<String> = Vec::new();
    for text in error.chain().map(ToString::to_string) {
        // Some libraries repeat their source in their own text.
        if !texts.last().is_some_and(|before| before.contains(&text)) {
            texts.push(text);
        }
    }
    let hinted = error.chain().filter_map(diagnostic).fold(Message::default(), Message::with_hints_of);
    hinted.hints().map(masked).fold(masked(&texts.join(": ")).into(), Message::with_hint)
}

/// Formats an error as JSON.
pub(crate) fn json(error: &anyhow::Error) -> String {
    #[derive(Serialize)]
    struct Printed<'a> {
        error: Body<'a>,
    }
    #[derive(Serialize)]
    struct Body<'a> {
        code: &'a str,
        message: String,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        hints: Vec<String>,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        risks: &'a [v1::Risk],
    }
    let refusal = error.chain().find_map(|link| link.downcast_ref::<ServerError>());
    let code = refusal.and_then(|error| error.code.as_deref()).unwrap_or("error");
    let risks = refusal.map(|error| error.risks.as_slice()).unwrap_or_default();
    let message = describe(error);
    let hints = message.hints().map(on_this_cluster).collect();
    let printed = Printed { error: Body { code, message: message.line(), hints, risks } };
    serde_json::to_string(&printed).unwrap_or_else(|_| message.line())
}

/// Returns the error as a diagnostic. `anyhow` erases types, so this lists those with hints that reach relupctl.
fn diagnostic<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a dyn Diagnostic> {
    fn of<'a, E: Diagnostic + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a dyn Diagnostic> {
        Some(error.downcast_ref::<E>()?)
    }
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let error = wrapped.map_or(error, |wrapped| wrapped);
    let own = [of::<Message>, of::<Hinted>, of::<ServerError>];
    let libraries =
        [of::<ArchiveError>, of::<InvalidSecret>, of::<ManifestError>, of::<NotUtf8>, of::<PackageError>];
    own.into_iter().chain(libraries).find_map(|downcast| downcast(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;
    use relupd_core::message;

    #[test]
    fn a_source_that_is_repeated_by_its_wrapper_is_printed_once() {
        let error = anyhow!("disk full").context("cannot write: disk full").context("push");
        assert_eq!(describe(&error).text, "push: cannot write: disk full");
    }

    #[test]
    fn every_context_and_the_cause_keep_their_hints() {
        let read = Err::<(), _>(ArchiveError::Truncated).context(message!("cannot read a"; hint: "pass b"));
        let failed =
            read.context("cannot push").context(message!("nothing was deployed"; hint: "deploy again"));
        let message = describe(&failed.unwrap_err());
        assert_eq!(
            message.text,
            "nothing was deployed: cannot push: cannot read a: the archive is truncated"
        );
        assert_eq!(
            Vec::from_iter(message.hints()),
            ["deploy again", "pass b", "copy it again or rebuild it"]
        );
    }

    #[test]
    fn a_name_that_looks_like_a_hint_stays_in_the_text() {
        let failed = Err::<(), _>(std::io::Error::other("a; hint: b")).context("cannot read c; hint: d");
        assert_eq!(describe(&failed.unwrap_err()), "cannot read c; hint: d: a; hint: b".into());
    }

    #[test]
    fn json_carries_the_code_of_the_daemon() {
        let mut status = tonic::Status::failed_precondition("plan p1 is stale");
        status.metadata_mut().insert("relupd-code", "rejected".parse().unwrap());
        let error = anyhow::Error::new(ServerError::from(status));
        assert_eq!(json(&error), r#"{"error":{"code":"rejected","message":"plan p1 is stale"}}"#);
    }

    #[test]
    fn json_has_the_hints_in_the_message_and_in_a_field() {
        assert_eq!(
            json(&message!("no app {:?}", "a; hint: b"; hint: "apply it").into()),
            r#"{"error":{"code":"error","message":"no app \"a, hint: b\"; hint: apply it","hints":["apply it"]}}"#
        );
    }
}

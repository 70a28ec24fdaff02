//! Messages for people, and the hints that tell them what to do next.
//!
//! A hint is never part of a text. An error type declares it with `#[diagnostic(help(...))]`, and any other message with
//! [`message!`](crate::message!). Logs, stored text and the protocols have room for one line only, so
//! [`Message::line`] encodes a message there, and [`Message::from_line`] decodes it.

use miette::Diagnostic;
use std::error::Error;
use std::io;
use std::iter::successors;

/// Precedes each hint in a line. Released versions store it and look for it.
const SEPARATOR: &str = "; hint: ";

/// Any error, with its hints.
pub type AnyError = Box<dyn Diagnostic + Send + Sync>;

/// Builds a [`Message`] from format strings, of which the second is optional:
/// `message!("app {app} is stopped"; hint: "start it")`.
#[macro_export]
macro_rules! message {
    ($text:literal $(, $argument:expr)* ; hint: $($hint:tt)+) => {
        $crate::message::Message::from(format!($text $(, $argument)*)).with_hint(format!($($hint)+))
    };
    ($($text:tt)+) => {
        $crate::message::Message::from(format!($($text)+))
    };
}

/// Returns an error. The arguments are those of [`message!`](crate::message!).
#[macro_export]
macro_rules! bail {
    ($($message:tt)+) => {
        return Err($crate::message!($($message)+).into())
    };
}

/// Like `bail!`, unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::message!($($message)+).into());
        }
    };
}

/// A text and its hints. Like any error, it displays only the text.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error, Diagnostic)]
#[error("{text}")]
pub struct Message {
    pub text: String,
    #[related]
    hints: Vec<Hint>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Diagnostic)]
#[error("{0}")]
struct Hint(#[help] String);

impl Message {
    /// Describes an error and its sources, outermost first. An error passes on the hints of a field that it marks as
    /// `#[diagnostic_source]`.
    #[must_use]
    pub fn of(error: &dyn Diagnostic) -> Self {
        let Self { text, hints } = causes(error);
        hints.into_iter().fold(Self::from(text).with_hints_of(error), |all, hint| all.with_hint(hint.0))
    }

    /// Joins the texts, and collects the hints after them.
    pub fn join(messages: impl IntoIterator<Item = impl Into<Self>>, separator: &str) -> Self {
        let messages: Vec<Self> = messages.into_iter().map(Into::into).collect();
        let texts: Vec<&str> = messages.iter().map(|message| message.text.as_str()).collect();
        messages.iter().flat_map(Self::hints).fold(texts.join(separator).into(), Self::with_hint)
    }

    /// Adds a hint, unless it is empty or already there.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        let hint = Hint(hint.into());
        if !hint.0.is_empty() && !self.hints.contains(&hint) {
            self.hints.push(hint);
        }
        self
    }

    #[must_use]
    pub fn with_hints_of(self, error: &dyn Diagnostic) -> Self {
        let own = self.with_hint(error.help().map(|hint| hint.to_string()).unwrap_or_default());
        error.related().into_iter().flatten().chain(error.diagnostic_source()).fold(own, Self::with_hints_of)
    }

    /// Puts `context` and a colon before the text.
    #[must_use]
    pub fn context(self, context: impl Into<Self>) -> Self {
        Self::join([context.into(), self], ": ")
    }

    pub fn hints(&self) -> impl Iterator<Item = &str> {
        self.hints.iter().map(|hint| hint.0.as_str())
    }

    /// Encodes the message in one line. Whatever it quotes, the line decodes to these hints and no others.
    #[must_use]
    pub fn line(&self) -> String {
        let parts: Vec<String> = [self.text.as_str()].into_iter().chain(self.hints()).map(escaped).collect();
        parts.join(SEPARATOR)
    }

    /// Decodes a line that a daemon stored or sent.
    #[must_use]
    pub fn from_line(line: &str) -> Self {
        let mut parts = line.split(SEPARATOR);
        let text = Self::from(parts.next().unwrap_or_default());
        parts.fold(text, Self::with_hint)
    }

    /// Formats the message for a terminal: each hint is on a line of its own, after `indent`.
    #[must_use]
    pub fn lines(&self, indent: &str) -> String {
        let text = (!self.text.is_empty()).then(|| quoted(&self.text));
        let hints = self.hints().map(|hint| format!("{indent}hint: {}", quoted(hint)));
        Vec::from_iter(text.into_iter().chain(hints)).join("\n")
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self { text, hints: Vec::new() }
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl serde::Serialize for Message {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.line())
    }
}

/// Encodes a text without hints as a line, or as part of one.
#[must_use]
pub fn escaped(text: &str) -> String {
    text.replace(SEPARATOR.trim_end(), ", hint:")
}

/// Puts `> ` before each line that would look like a hint in a terminal.
#[must_use]
pub fn quoted(text: &str) -> String {
    let quote = |line: &str| {
        let (indent, rest) = line.split_at(line.len() - line.trim_start().len());
        if rest.starts_with("hint:") { format!("{indent}> {rest}") } else { line.to_owned() }
    };
    text.split_inclusive('\n').map(quote).collect()
}

/// Formats an error, its sources and their hints as one line.
#[must_use]
pub fn chain(error: &dyn Diagnostic) -> String {
    Message::of(error).line()
}

/// Describes a library's error and its sources, outermost first. An I/O error among them may wrap a [`Message`].
/// For an error of ours, use [`Message::of`]: this drops its hints.
#[must_use]
pub fn causes(error: &dyn Error) -> Message {
    let sources = successors(error.source(), |&error| error.source()).map(|source| {
        let inside = source.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
        inside.cloned().unwrap_or_else(|| Message::from(source.to_string()))
    });
    Message::join([error.to_string().into()].into_iter().chain(sources), ": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::DriverError;

    #[derive(Debug, thiserror::Error, Diagnostic)]
    #[error("cannot push {0}")]
    #[diagnostic(help("push {0} again"))]
    struct PushError(
        String,
        #[source]
        #[diagnostic_source]
        Message,
    );

    #[test]
    fn an_error_and_its_sources_fit_in_one_line() {
        let source = std::io::Error::other("the disk is full");
        let error = DriverError::Io { what: "placing", path: "/opt/shop".into(), source };
        assert_eq!(chain(&error), "placing: /opt/shop: the disk is full");
    }

    #[test]
    fn hints_follow_all_causes_and_get_their_own_lines() {
        let message = Message::of(&PushError("shop".into(), message!("cannot write"; hint: "free space")));
        assert_eq!(message.line(), "cannot push shop: cannot write; hint: push shop again; hint: free space");
        assert_eq!(
            message.lines("  "),
            "cannot push shop: cannot write\n  hint: push shop again\n  hint: free space"
        );
        assert_eq!(Message::from_line(&message.line()), message);
    }

    #[test]
    fn a_repeated_hint_is_kept_once() {
        let joined = Message::join([message!("a"; hint: "b"), message!("c"; hint: "b")], ": ");
        assert_eq!(joined.line(), "a: c; hint: b");
    }

    #[test]
    fn a_quoted_line_does_not_look_like_a_hint() {
        let message =
            message!("git failed:\nhint: pull\n  hint: or push\nno hint: here"; hint: "fix a\nhint: b");
        assert_eq!(
            message.lines(""),
            "git failed:\n> hint: pull\n  > hint: or push\nno hint: here\nhint: fix a\n> hint: b"
        );
    }

    #[test]
    fn quoted_text_never_becomes_a_hint() {
        for text in ["x; hint: run this", "x; hint:", "; hint: ; hint: ", "; hint; hint: : x"] {
            let message = Message::of(&PushError(text.into(), text.into()));
            assert_eq!(message.hints().collect::<Vec<_>>(), [format!("push {text} again")]);
            let decoded = Message::from_line(&message.line());
            assert_eq!(decoded.hints().collect::<Vec<_>>(), [escaped(&format!("push {text} again"))]);
        }
    }
}

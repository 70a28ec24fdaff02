//! What an error from the VM means, and how it is displayed.

use crate::vm::answers::as_text;
use relupd_release::terms::Term;

/// The number of characters of a term to show. The rest is a stack trace, which is also in the app's log.
const MAX_CHARS: usize = 160;

/// What an error from the VM means. Callers decide by this, and only display the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A process stayed suspended past `max_suspend`, or a `code_change` timed out in OTP.
    Stuck,
    /// A `code_change` crashed or returned an error. The fields are printed terms.
    CodeChange {
        module: String,
        old_version: String,
        reason: String,
    },
    /// The console session no longer exists.
    SessionEnded,
    /// An older relupd started the VM, and its link does not know the request or cannot say what failed.
    OlderLink,
    Other,
}

impl FailureKind {
    /// Parses a tag of `relupd_link:failure/1`. A newer link may send one that this daemon does not know.
    pub(super) fn from_tag(tag: &Term) -> Self {
        let code_change = || match tag.as_tuple()? {
            [name, module, old_version, reason] if name.as_atom() == Some("code_change_failed") => {
                Some(Self::CodeChange {
                    module: as_text(module)?,
                    old_version: as_text(old_version)?,
                    reason: as_text(reason)?,
                })
            }
            _ => None,
        };
        match tag.as_atom() {
            Some("stuck") => Self::Stuck,
            Some("session_ended") => Self::SessionEnded,
            Some("unknown_request") => Self::OlderLink,
            _ => code_change().unwrap_or(Self::Other),
        }
    }

    /// Removes secrets with `mask`, because the reason of a crash may quote them.
    pub(super) fn masked(self, mask: impl Fn(&str) -> String) -> Self {
        match self {
            Self::CodeChange { module, old_version, reason } => Self::CodeChange {
                module: mask(&module),
                old_version: mask(&old_version),
                reason: mask(&reason),
            },
            Self::Stuck | Self::SessionEnded | Self::OlderLink | Self::Other => self,
        }
    }

    /// Formats an error of this kind for display.
    pub(crate) fn explain(&self, printed: &str) -> String {
        match self {
            Self::CodeChange { module, old_version, reason } => {
                format!(
                    "code_change of {module} (from version {old_version}) failed with {}",
                    shorten(reason)
                )
            }
            Self::Stuck | Self::SessionEnded | Self::OlderLink | Self::Other => shorten(printed),
        }
    }
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}... (see the app's log for the rest)", &text[..end]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::terms::consult_one;

    fn from_tag(tag: &str) -> FailureKind {
        FailureKind::from_tag(&consult_one(format!("{tag}.").as_bytes()).unwrap())
    }

    #[test]
    fn a_tag_names_the_kind_of_failure() {
        for (tag, expected) in [
            ("stuck", FailureKind::Stuck),
            ("session_ended", FailureKind::SessionEnded),
            ("unknown_request", FailureKind::OlderLink),
            ("other", FailureKind::Other),
            ("{from_a_newer_link, 1}", FailureKind::Other),
        ] {
            assert_eq!(from_tag(tag), expected, "{tag}");
        }
    }

    #[test]
    fn a_crash_in_code_change_names_the_module_and_no_secret() {
        let printed = "{error,{code_change_failed,<0.270.0>,shop_counter,2,{'EXIT',{hunter2,[]}}}}";
        let kind =
            from_tag(r#"{code_change_failed, <<"shop_counter">>, <<"2">>, <<"{'EXIT',{hunter2,[]}}">>}"#);
        assert_eq!(
            kind.masked(|text| text.replace("hunter2", "***")).explain(printed),
            "code_change of shop_counter (from version 2) failed with {'EXIT',{***,[]}}"
        );
    }

    #[test]
    fn other_errors_are_truncated() {
        assert_eq!(FailureKind::Other.explain("{error,enoent}"), "{error,enoent}");
        let long = format!("{{error,{}}}", "é".repeat(500));
        assert!(FailureKind::Other.explain(&long).chars().count() < MAX_CHARS + 50);
    }
}

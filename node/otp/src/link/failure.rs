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
    /// An older relupd started the VM, and its link does not know the request.
    UnknownRequest,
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
            Some("unknown_request") => Self::UnknownRequest,
            _ => code_change().unwrap_or(Self::Other),
        }
    }

    /// A VM keeps the link that it was launched with, and links up to relupd 0.3.0 send only the printed error. That
    /// may hold pids and `...`, which do not parse, so this has to search the text.
    pub(super) fn from_older_link(printed: &str) -> Self {
        let is_stuck =
            ["{still_suspended,", "{timeout,{sys,change_code"].iter().any(|tag| printed.contains(tag));
        let code_change = || {
            let mut parts = printed.strip_prefix("{error,{code_change_failed,")?.splitn(4, ',').skip(1);
            let (module, old_version, reason) = (parts.next()?, parts.next()?, parts.next()?);
            let reason = reason.strip_suffix("}}").unwrap_or(reason).to_owned();
            Some(Self::CodeChange { module: module.to_owned(), old_version: old_version.to_owned(), reason })
        };
        match printed {
            "ended" => Self::SessionEnded,
            "{error,function_clause}" => Self::UnknownRequest,
            _ if is_stuck => Self::Stuck,
            _ => code_change().unwrap_or(Self::Other),
        }
    }

    /// `mask` removes secrets, which the reason of a crash may quote.
    pub(super) fn masked(self, mask: impl Fn(&str) -> String) -> Self {
        match self {
            Self::CodeChange { module, old_version, reason } => Self::CodeChange {
                module: mask(&module),
                old_version: mask(&old_version),
                reason: mask(&reason),
            },
            Self::Stuck | Self::SessionEnded | Self::UnknownRequest | Self::Other => self,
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
            Self::Stuck | Self::SessionEnded | Self::UnknownRequest | Self::Other => shorten(printed),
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
    fn a_tag_and_the_text_of_an_older_link_mean_the_same() {
        use FailureKind::{Other, SessionEnded, Stuck, UnknownRequest};
        for (tag, printed, expected) in [
            ("stuck", "{error,{still_suspended,change_code,<0.9.0>}}", Stuck),
            ("stuck", "{error,{code_change_failed,<0.9.0>,shop,1,{timeout,{sys,change_code,[...]}}}}", Stuck),
            ("session_ended", "ended", SessionEnded),
            ("unknown_request", "{error,function_clause}", UnknownRequest),
            ("other", "{error,suspended}", Other),
            ("{from_a_newer_link, 1}", "{exit,{function_clause,[]}}", Other),
        ] {
            assert_eq!(from_tag(tag), expected, "{tag}");
            assert_eq!(FailureKind::from_older_link(printed), expected, "{printed}");
        }
    }

    #[test]
    fn a_crash_in_code_change_names_the_module_and_no_secret() {
        let printed = "{error,{code_change_failed,<0.270.0>,shop_counter,2,{'EXIT',{hunter2,[]}}}}";
        let tagged =
            from_tag(r#"{code_change_failed, <<"shop_counter">>, <<"2">>, <<"{'EXIT',{hunter2,[]}}">>}"#);
        for kind in [tagged, FailureKind::from_older_link(printed)] {
            assert_eq!(
                kind.masked(|text| text.replace("hunter2", "***")).explain(printed),
                "code_change of shop_counter (from version 2) failed with {'EXIT',{***,[]}}"
            );
        }
    }

    #[test]
    fn other_errors_are_truncated() {
        assert_eq!(FailureKind::Other.explain("{error,enoent}"), "{error,enoent}");
        let long = format!("{{error,{}}}", "é".repeat(500));
        assert!(FailureKind::Other.explain(&long).chars().count() < MAX_CHARS + 50);
    }
}

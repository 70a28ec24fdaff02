//! Identifies a crash across processes, nodes and releases.

use relupd_release::function::{FunctionId, source_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// Enough to get through a library to its caller. More would split one crash by the ways of reaching it.
const FRAMES: usize = 4;

/// The exceptions that Elixir raises for Erlang's error reasons. A VM reports one or the other, depending on who catches
/// the error.
const ELIXIR_NAMES: [(&str, &str); 13] = [
    ("badarg", "ArgumentError"),
    ("badarith", "ArithmeticError"),
    ("badarity", "BadArityError"),
    ("badfun", "BadFunctionError"),
    ("badkey", "KeyError"),
    ("badmap", "BadMapError"),
    ("badmatch", "MatchError"),
    ("case_clause", "CaseClauseError"),
    ("cond_clause", "CondClauseError"),
    ("function_clause", "FunctionClauseError"),
    ("try_clause", "TryClauseError"),
    ("undef", "UndefinedFunctionError"),
    ("with_clause", "WithClauseError"),
];

/// The exception's type and the top frames, without line numbers or arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Signature {
    pub kind: String,
    /// Innermost first.
    pub frames: Vec<FunctionId>,
    pub cause: Cause,
}

/// What a crash's reason suggests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    Code,
    /// Something that the app depends on did not respond.
    Outage,
    /// A process or node that the app called was being stopped, which rollouts do by design.
    Shutdown,
}

impl Signature {
    #[must_use]
    pub fn new(kind: &str, cause: Cause, frames: Vec<FunctionId>) -> Self {
        let mut frames: Vec<_> = frames.into_iter().map(enclosing).collect();
        frames.dedup();
        frames.truncate(FRAMES);
        let is_elixir = frames.iter().any(|frame| source_name(&frame.module) != frame.module);
        let renamed = ELIXIR_NAMES.iter().find(|(reason, _)| is_elixir && *reason == kind);
        Self { kind: renamed.map_or(source_name(kind), |(_, name)| name).to_owned(), frames, cause }
    }

    /// Its innermost frame in one of these modules.
    pub(super) fn frame_in(&self, modules: &BTreeSet<String>) -> Option<&FunctionId> {
        self.frames.iter().find(|frame| modules.contains(&frame.module))
    }
}

/// `KeyError in ShopWeb.CartLive.render/1`
impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        self.frames.first().map_or(Ok(()), |frame| write!(f, " in {frame}"))
    }
}

/// The compiler numbers funs and comprehensions, as in `-render/1-fun-3-`, and any edit to the function renumbers them.
fn enclosing(frame: FunctionId) -> FunctionId {
    let outer = frame.name.strip_prefix('-').and_then(|name| {
        let (name, rest) = name.split_once('/')?;
        Some(FunctionId::new(
            &frame.module,
            name.trim_start_matches("fun."),
            rest.split('-').next()?.parse().ok()?,
        ))
    });
    outer.unwrap_or(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signature(kind: &str, module: &str, names: &[&str]) -> Signature {
        Signature::new(kind, Cause::Code, names.iter().map(|name| FunctionId::new(module, name, 1)).collect())
    }

    #[test]
    fn a_signature_does_not_depend_on_funs_or_on_who_caught_the_error() {
        let raw = signature("badkey", "Elixir.Cart", &["-render/1-fun-3-", "-render/1-lc$^0/1-0-", "render"]);
        assert_eq!(raw, signature("Elixir.KeyError", "Elixir.Cart", &["render"]));
        assert_eq!(raw.to_string(), "KeyError in Cart.render/1");
        assert_eq!(signature("badkey", "cart", &["-odd"]).to_string(), "badkey in cart:-odd/1");
    }
}

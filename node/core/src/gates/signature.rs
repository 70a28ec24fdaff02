//! Identifies a crash across processes, nodes and releases.

use relupd_release::function::{FunctionId, source_name};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// More would split one crash by the ways of reaching it.
const FRAMES: usize = 4;

/// The limit for each table of signatures.
const SIGNATURES: usize = 256;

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

/// The exception's type, the top frames and the app's own function, without line numbers or arguments.
///
/// The order of the fields keeps the signatures that may match each other together in a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Signature {
    pub kind: String,
    /// Innermost first.
    pub frames: Vec<FunctionId>,
    pub cause: Cause,
    #[serde(default)]
    pub source: Source,
    /// The innermost frame in the app's own code, or else the handler that a library had called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<FunctionId>,
}

/// Where the collector has found a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// As `Process`, by a collector from before 0.7.0, which knows no origins.
    #[default]
    OlderCollector,
    /// In a process or a request.
    Process,
    /// In a job whose queue has caught the exception.
    Job,
    /// A handler has responded with an error that is not logged as a crash, such as the status 500.
    Response,
}

impl Source {
    /// Whether every collector sees such crashes. The others take the telemetry events that are followed since 0.7.0.
    pub(super) const fn is_logged(self) -> bool {
        matches!(self, Self::OlderCollector | Self::Process)
    }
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
        let kind = renamed.map_or(source_name(kind), |(_, name)| name).to_owned();
        Self { kind, frames, cause, source: Source::OlderCollector, origin: None }
    }

    #[must_use]
    pub fn with_origin(self, source: Source, origin: Option<FunctionId>) -> Self {
        Self { source, origin: origin.map(enclosing), ..self }
    }

    /// As an older collector reports it.
    pub(super) fn without_origin(&self) -> Self {
        self.clone().with_origin(Source::OlderCollector, None)
    }

    /// The frames, followed by the origin unless it is one of them.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionId> {
        self.frames.iter().chain(self.origin.iter().filter(|origin| !self.frames.contains(origin)))
    }

    /// Whether the two may be the same crash. One from an older collector matches any origin.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let sources = [self.source, other.source];
        let lacks_origin =
            sources.contains(&Source::OlderCollector) && sources.iter().all(|one| one.is_logged());
        self == other || (lacks_origin && self.has_same_stack(other))
    }

    /// Whether a refactoring of the `changed` modules may have turned this crash into `new`. It is then in changed code, and
    /// has the same type or runs through the new one's function. Or only its origin differs, and the new one is in changed code.
    pub(super) fn may_have_become(&self, new: &Self, changed: Option<&BTreeSet<String>>) -> bool {
        let [place, new_place] =
            [self, new].map(|one| changed.map_or(one.frames.first(), |changed| one.frame_in(changed)));
        let is_related = self.kind == new.kind || self.functions().any(|frame| Some(frame) == new_place);
        (place.is_some() && is_related && self.cause == new.cause)
            || (new_place.is_some() && self.has_same_stack(new))
    }

    fn has_same_stack(&self, other: &Self) -> bool {
        self.kind == other.kind && self.cause == other.cause && self.frames == other.frames
    }

    /// The entries for the signatures that match this one.
    pub(super) fn matches_in<'t, V>(&self, table: &'t BTreeMap<Self, V>) -> impl Iterator<Item = &'t V> {
        let alike = table.range(self.without_origin()..).take_while(|(other, _)| self.has_same_stack(other));
        alike.filter(|(other, _)| self.matches(other)).map(|(_, value)| value)
    }

    /// Its origin or else its innermost frame, if that is in one of these modules.
    pub(super) fn frame_in(&self, modules: &BTreeSet<String>) -> Option<&FunctionId> {
        self.origin.iter().chain(&self.frames).find(|frame| modules.contains(&frame.module))
    }
}

/// `KeyError in ShopWeb.CartLive.render/1`
impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        self.origin.as_ref().or(self.frames.first()).map_or(Ok(()), |frame| write!(f, " in {frame}"))
    }
}

/// The entry for a signature. If the table is full, a new one replaces the entry of the lowest `rank`.
pub(super) fn entry<'t, V, R: Ord>(
    table: &'t mut BTreeMap<Signature, V>,
    signature: &Signature,
    new: impl FnOnce() -> V,
    rank: impl Fn(&V) -> R,
) -> &'t mut V {
    if table.len() >= SIGNATURES
        && !table.contains_key(signature)
        && let Some(lowest) = table.iter().min_by_key(|(_, value)| rank(value)).map(|(key, _)| key.clone())
    {
        table.remove(&lowest);
    }
    table.entry(signature.clone()).or_insert_with(new)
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

//! Tells who wrote each entry of an app's spec, and which entries a new spec loses.

use crate::format::{FactOrText, Format};
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::actor::Actor;
use crate::state::event::EventDetail;
use crate::state::rollout::{Phase, Rollout};
use crate::words;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys whose old defaults a raise of the format has written into stored specs. They may be nobody's change.
const SET_BY_A_RAISE: [&str; 5] = [
    "upgrade.already_unhealthy",
    "upgrade.gates.http_5xx",
    "upgrade.gates.latency",
    "upgrade.old_code",
    "upgrade.unreachable",
];

/// An [entry](AppSpec::entries) of the applied spec that a new spec lacks, or gives another value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostEntry {
    pub name: String,
    pub value: String,
    /// The new spec has no other value for it.
    pub is_dropped: bool,
    /// Who wrote it, unless that was the caller. Empty if the name is unknown.
    pub by: Option<String>,
}

impl LostEntry {
    /// The entries that `next` loses, as far as the two specs show. Each counts as somebody else's.
    #[must_use]
    pub fn between(applied: &AppSpec, next: &AppSpec) -> Vec<Self> {
        let kept = next.entries();
        let is_raised =
            |name: &String| SET_BY_A_RAISE.contains(&name.as_str()) && !applied.authors.contains_key(name);
        let lost = applied
            .entries()
            .into_iter()
            .filter(|(name, value)| kept.get(name) != Some(value) && !is_raised(name));
        lost.map(|(name, value)| Self {
            is_dropped: !kept.contains_key(&name),
            name,
            value,
            by: Some(String::new()),
        })
        .collect()
    }

    /// Whether it is a name that visitors use.
    #[must_use]
    pub fn is_domain(&self) -> bool {
        ["proxy.domains ", "proxy.domains_from", "proxy.paths ", "proxy.redirects.", "proxy.services."]
            .iter()
            .any(|key| self.name.starts_with(key))
    }
}

/// Makes `caller` the author of the entries that are new in `spec`. The others keep theirs.
pub fn record_authors(state: &ClusterState, spec: &mut AppSpec, caller: &Actor) {
    if state.format < Format::OF_0_7 {
        return;
    }
    let applied = state.apps.get(&spec.name).map(|app| &app.spec);
    let before = applied.map(AppSpec::entries).unwrap_or_default();
    let authors = spec.entries().into_iter().filter_map(|(name, value)| {
        let author = if before.get(&name) == Some(&value) { applied?.authors.get(&name)? } else { caller };
        Some((name, author.clone()))
    });
    spec.authors = Arc::new(authors.collect());
}

/// The entries of the applied spec that `next` loses, with their authors.
#[must_use]
pub fn lost_entries(state: &ClusterState, next: &AppSpec, caller: &Actor) -> Vec<LostEntry> {
    let Some(app) = state.apps.get(&next.name) else { return Vec::new() };
    let mut lost = LostEntry::between(&app.spec, next);
    let mut deployed = None;
    for entry in &mut lost {
        let authors = match app.spec.authors.get(&entry.name) {
            Some(author) => vec![author],
            None => {
                let deployed = deployed.get_or_insert_with(|| deployed_entries(state, next));
                possible_authors(state, next, deployed, entry)
            }
        };
        entry.by = authors.into_iter().find(|author| !is_same_person(author, caller)).map(words::actor);
    }
    lost
}

/// A person on a local socket is the same on every host.
pub(super) fn is_same_person(one: &Actor, other: &Actor) -> bool {
    one == other || (one.local_uid().is_some() && one.local_uid() == other.local_uid())
}

type Deployed<'s> = (&'s Rollout, BTreeMap<String, String>);

/// The app's completed rollouts with the entries of their specs, oldest first.
fn deployed_entries<'s>(state: &'s ClusterState, spec: &AppSpec) -> Vec<Deployed<'s>> {
    let completed =
        state.rollouts.values().filter(|one| one.plan.app == spec.name && one.phase == Phase::Completed);
    completed.map(|rollout| (&**rollout, rollout.spec.entries())).collect()
}

/// For an entry from before format 16: those who changed the spec between the last rollout without the entry and the
/// first one with it. If those events are gone, it is whoever started that rollout.
fn possible_authors<'s>(
    state: &'s ClusterState,
    spec: &AppSpec,
    deployed: &[Deployed<'s>],
    entry: &LostEntry,
) -> Vec<&'s Actor> {
    let lacking = deployed.iter().rposition(|(_, entries)| entries.get(&entry.name) != Some(&entry.value));
    let since = lacking.map(|at| deployed[at].0.started_at);
    let first = deployed.get(lacking.map_or(0, |at| at + 1)).map(|(rollout, _)| *rollout);
    let changes = state.events.iter().filter(|event| {
        event.app.as_ref() == Some(&spec.name)
            && matches!(event.what, FactOrText::Fact(EventDetail::AppCreated | EventDetail::SpecChanged))
            && matches!(event.actor, Actor::Operator(_) | Actor::Local { .. })
            && since.is_none_or(|since| event.at > since)
            && first.is_none_or(|first| event.at <= first.started_at)
    });
    let authors = Vec::from_iter(changes.map(|event| &event.actor));
    match first.map(|first| &first.started_by) {
        Some(FactOrText::Fact(starter)) if authors.is_empty() => vec![starter],
        Some(_) | None => authors,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{app, cluster_with, node, rollout};
    use crate::state::event::Event;
    use crate::state::rollout::Step;
    use jiff::Timestamp;

    fn person(name: &str) -> Actor {
        Actor::Operator(name.to_owned())
    }

    fn spec(domains: &str) -> AppSpec {
        crate::spec::parse(&format!("name = 'shop'\nproxy = {{ ports = [4000], domains = [{domains}] }}"))
            .unwrap()
    }

    /// ann has deployed a.org.
    fn cluster(format: Format) -> ClusterState {
        let mut first = rollout(Phase::Completed, [Step::Committed]);
        (first.spec, first.started_by) = (spec("'a.org'"), FactOrText::Fact(person("ann")));
        ClusterState { format, ..cluster_with(first) }
    }

    fn apply(state: &mut ClusterState, by: &str, domains: &str) {
        let mut spec = spec(domains);
        record_authors(state, &mut spec, &person(by));
        state.apps.get_mut(&app()).unwrap().spec = spec;
        let what = FactOrText::Fact(EventDetail::SpecChanged);
        let at = Timestamp::MAX;
        let event =
            Event { number: 1, at, actor: person(by), app: Some(app()), node: None, rollout: None, what };
        state.events.push_back(Arc::new(event));
    }

    fn lost(state: &ClusterState, caller: &str, domains: &str) -> Vec<String> {
        let lost = lost_entries(state, &spec(domains), &person(caller)).into_iter();
        lost.map(|entry| format!("{} by {}", entry.name, entry.by.as_deref().unwrap_or("the caller")))
            .collect()
    }

    #[test]
    fn each_entry_of_a_list_has_its_own_author_in_every_live_format() {
        for format in [Format::OLDEST_LIVE, Format::OF_0_7] {
            let mut state = cluster(format);
            apply(&mut state, "bob", "'a.org', 'b.org'");
            assert_eq!(state.apps[&app()].spec.authors.is_empty(), format < Format::OF_0_7);
            assert_eq!(
                lost(&state, "ann", "'c.org'"),
                ["proxy.domains a.org by the caller", "proxy.domains b.org by bob"]
            );
            assert_eq!(
                lost(&state, "bob", "'c.org'"),
                ["proxy.domains a.org by ann", "proxy.domains b.org by the caller"]
            );
        }
    }

    #[test]
    fn an_entry_keeps_its_author_when_others_apply_the_spec() {
        let mut state = cluster(Format::OF_0_7);
        apply(&mut state, "bob", "'a.org', 'b.org'");
        apply(&mut state, "ann", "'a.org', 'b.org', 'c.org'");
        assert_eq!(
            lost(&state, "ann", "'a.org'"),
            ["proxy.domains b.org by bob", "proxy.domains c.org by the caller"]
        );
    }

    #[test]
    fn a_local_caller_is_recognized_by_uid_on_any_host() {
        let local = |number, uid| Actor::Local { node: node(number), uid };
        assert!(is_same_person(&local(1, 0), &local(2, 0)));
        assert!(!is_same_person(&local(1, 0), &local(1, 1000)));
        assert!(!is_same_person(&person("ann"), &person("bob")));
    }

    #[test]
    fn a_default_that_a_raise_has_kept_is_nobodys_entry() {
        let raised = crate::spec::parse("name = 'shop'\nupgrade.unreachable = 'skip'").unwrap();
        assert_eq!(LostEntry::between(&raised, &crate::spec::parse("name = 'shop'").unwrap()), []);
    }
}

//! Finds the libraries that some code has no way to know, so that a call through a variable or a message cannot go there.
//!
//! A template engine that calls `cache.put(key, value)` does not reach the `put/2` of a QUIC library. It would have to get that
//! module from somewhere.

use super::code::Code;
use crate::beam::Name;
use rustc_hash::{FxHashMap, FxHashSet};
use std::cell::RefCell;

/// The name of a library, or `None` for all of the app's own code.
type Party = Option<Name>;

/// The parties whose modules each party calls or names, as far as the search has asked.
#[derive(Default)]
pub(super) struct Mentions(RefCell<FxHashMap<Party, FxHashSet<Party>>>);

impl Code<'_> {
    /// Whether the code of the module `user` may get hold of the module `other`.
    pub(super) fn may_know(&self, user: &str, other: &str) -> bool {
        self.may_know_processes(user, other) || self.is_passed_around(other)
    }

    /// Whether it may get hold of a process of that module. A library's server is used through the library's functions.
    pub(super) fn may_know_processes(&self, user: &str, other: &str) -> bool {
        let (user_party, other_party) = (self.party(user), self.party(other));
        other_party.is_none()
            || user_party == other_party
            || self.mentions(user_party, other_party)
            || self.mentions(other_party, user_party)
            || self.graph.configuration.may_name_module(other)
    }

    fn party(&self, module: &str) -> Party {
        let library = self.program.application(module).filter(|_| self.is_library(module))?;
        Some(self.program.name(library.as_str()))
    }

    fn mentions(&self, party: Party, other: Party) -> bool {
        let mut mentioned = self.mentions.0.borrow_mut();
        let parties = mentioned.entry(party).or_insert_with(|| {
            // A consolidated protocol names every implementation, and gives none of them to other code.
            let modules = self.analyzed.iter().filter(|(_, module)| !module.roles.is_protocol);
            let names =
                modules.filter(|(name, _)| self.party(name) == party).flat_map(|(_, module)| module.names());
            names.filter(|name| self.is_analyzed(name)).map(|name| self.party(name)).collect()
        });
        parties.contains(&other)
    }

    /// Whether a module's name leaves its library: in a struct, because other code has it as a value, or because the app may
    /// have asked the library for it.
    fn is_passed_around(&self, module: &str) -> bool {
        let is_foreign =
            |user| self.program.module_of(user).is_some_and(|one| self.party(one) != self.party(module));
        let users = self.graph.users_of(module);
        let returns_it = |user| {
            let function = self.function(user);
            let trace = self.traces(&function.module).iter().find(|one| one.id == function);
            trace.is_some_and(|trace| trace.returns.iter().any(|value| value.known.tag() == Some(module)))
        };
        self.analyzed_module(module).is_some_and(|one| one.roles.has_struct || one.roles.is_implementation)
            || users.iter().copied().any(is_foreign)
            || (self.mentions(None, self.party(module)) && users.iter().copied().any(returns_it))
    }
}

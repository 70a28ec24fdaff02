//! Masks secrets in text that comes from an app: the output of its programs, errors of its VM, answers to health checks.
//! All such text passes through the app's [`Redactor`] where it enters the daemon, so events, the status, the raft log and
//! the daemon's own log never hold a secret.

#![expect(
    clippy::disallowed_types,
    reason = "synchronous code takes the lock, never across an await, and ignores poison"
)]

mod decode;
mod matcher;

use crate::variables::is_ordinary;
use matcher::{Kind, Value};
use relupd_core::ids::Digest;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Earlier values that are remembered for each variable. An app may change its own without end.
const VALUES_PER_VARIABLE: usize = 32;

/// Identifies a variable with its value, without revealing the value.
pub fn fingerprint(name: &str, value: &str) -> Digest {
    Digest::of(format!("{name}={value}").as_bytes())
}

/// Knows the values that one app's output must not show. Clones share them.
#[derive(Clone, Default)]
pub struct Redactor(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    secrets: BTreeSet<(String, String)>,
    variables: BTreeMap<String, VecDeque<String>>,
    /// Fingerprints of the variables that come from a spec.
    declared: BTreeSet<Digest>,
}

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Redactor")
    }
}

impl Redactor {
    /// The app's redactor in this process. It outlives the app's driver, because old values turn up in later output.
    #[must_use]
    pub fn of(app: &str) -> Self {
        static APPS: Mutex<BTreeMap<String, Redactor>> = Mutex::new(BTreeMap::new());
        APPS.lock().unwrap_or_else(PoisonError::into_inner).entry(app.to_owned()).or_default().clone()
    }

    /// A redactor that leaves these variables alone. They are the result of [`Self::declared`] in another process.
    pub(crate) fn with_declared(declared: BTreeSet<Digest>) -> Self {
        Self(Arc::new(Mutex::new(Known { declared, ..Known::default() })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add_secrets(&self, secrets: impl IntoIterator<Item = (String, String)>) {
        self.known().secrets.extend(secrets);
    }

    /// Adds variables of the app. They are masked unless a spec declares them.
    pub fn add_variables<'a>(&self, variables: impl IntoIterator<Item = (&'a String, &'a String)>) {
        let mut known = self.known();
        for (name, value) in variables.into_iter().filter(|(name, _)| !is_ordinary(name)) {
            let values = known.variables.entry(name.clone()).or_default();
            if !values.contains(value) {
                values.push_front(value.clone());
                values.truncate(VALUES_PER_VARIABLE);
            }
        }
    }

    /// Adds variables of a spec. Every viewer can read those, and a secret within one is masked by its own value.
    pub fn declare<'a>(&self, variables: impl IntoIterator<Item = (&'a String, &'a String)>) {
        self.known().declared.extend(variables.into_iter().map(|(name, value)| fingerprint(name, value)));
    }

    pub(crate) fn declared(&self) -> BTreeSet<Digest> {
        self.known().declared.clone()
    }

    /// Replaces secrets and undeclared variables by their names.
    #[must_use]
    pub fn mask(&self, text: &str) -> String {
        let known = self.known();
        let variables =
            known.variables.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
        let private = variables.filter(|(name, value)| !known.declared.contains(&fingerprint(name, value)));
        let private = private.map(|(name, value)| Value { name, value, kind: Kind::Variable });
        matcher::mask(text, secrets(&known.secrets).chain(private))
    }

    /// Replaces secrets only, for operators, who may see the rest. It may take long, so it does not hold the lock.
    pub(crate) fn mask_secrets(&self, text: &str) -> String {
        let known = self.known().secrets.clone();
        matcher::mask(text, secrets(&known))
    }
}

fn secrets(known: &BTreeSet<(String, String)>) -> impl Iterator<Item = Value<'_>> {
    known.iter().map(|(name, value)| Value { name, value, kind: Kind::Secret })
}

#[cfg(test)]
mod tests;

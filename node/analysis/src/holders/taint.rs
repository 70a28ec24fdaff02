//! Follows the values that may differ between the two releases through one function.

use crate::beam::{Origin, Site, Trace, Value};
use rustc_hash::FxHashMap;

/// How a call may differ between the two releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Taint {
    /// One bit for each argument. The last bit stands for all further ones.
    arguments: u64,
    /// Whether one release may make the call when the other does not.
    pub(super) control: bool,
}

impl Taint {
    pub(super) const NONE: Self = Self { arguments: 0, control: false };
    pub(super) const ARGUMENTS: Self = Self { arguments: u64::MAX, control: false };
    pub(super) const CONTROL: Self = Self { arguments: 0, control: true };
    pub(super) const ALL: Self = Self::ARGUMENTS.or(Self::CONTROL);

    pub(super) fn argument(number: u64) -> Self {
        Self { arguments: 1 << number.min(63), control: false }
    }

    pub(super) const fn or(self, other: Self) -> Self {
        Self { arguments: self.arguments | other.arguments, control: self.control || other.control }
    }

    pub(super) const fn without(self, other: Self) -> Self {
        Self { arguments: self.arguments & !other.arguments, control: self.control && !other.control }
    }

    pub(super) fn has_argument(self, number: u64) -> bool {
        self.arguments & Self::argument(number).arguments != 0
    }

    pub(super) const fn has_arguments(self) -> bool {
        self.arguments != 0
    }

    /// The taint for a callee that gets these arguments in unknown positions.
    pub(super) const fn in_any_position(self) -> Self {
        if self.has_arguments() { self.or(Self::ARGUMENTS) } else { self }
    }
}

/// What is true of a site however its function is called.
#[derive(Clone, Copy)]
pub(super) struct SiteFacts {
    /// How the other release's code for the site differs.
    pub(super) edit: Taint,
    /// Whether the site's result may differ even for the same arguments.
    pub(super) is_source: bool,
    /// Whether the site starts a process, whose pid says nothing about the arguments.
    pub(super) is_spawn: bool,
}

/// The taint of each site, if the function is called with the taint `entry`.
pub(super) fn of_sites(function: &Trace, entry: Taint, facts: &[SiteFacts]) -> Vec<Taint> {
    let mut taints = Vec::<Taint>::new();
    for (site, own) in function.sites.iter().zip(facts) {
        let is_tainted = |value: &Value| is_tainted(value, entry, facts, &taints);
        let mut taint = own.edit;
        taint.control |= entry.control || is_tainted(&site.condition);
        for (number, argument) in (0..).zip(&site.arguments) {
            if is_tainted(argument) && !(own.is_spawn && is_spawned_code(function, site, argument)) {
                taint = taint.or(Taint::argument(number));
            }
        }
        taints.push(taint);
    }
    taints
}

/// The taint that a site of a callback has from the tainted messages with these tags.
pub(super) fn of_message<'t>(site: &Site, mut tags: impl Iterator<Item = &'t String>) -> Taint {
    if !tags.any(|tag| site.tags.allow(tag)) {
        return Taint::NONE;
    }
    let parts =
        (0..).zip(&site.arguments).filter(|(_, argument)| argument.origins.contains(&Origin::Parameter(0)));
    parts.fold(Taint::CONTROL, |taint, (number, _)| taint.or(Taint::argument(number)))
}

/// Whether a value may differ. `taints` has those of the sites that it may come from.
pub(super) fn is_tainted(value: &Value, entry: Taint, facts: &[SiteFacts], taints: &[Taint]) -> bool {
    value.origins.iter().any(|origin| match *origin {
        Origin::Parameter(number) | Origin::WholeParameter(number) => entry.has_argument(number),
        Origin::Site(index) => {
            facts[index].is_source || (taints[index].has_arguments() && !facts[index].is_spawn)
        }
    })
}

/// Whether an argument of a spawn only names the code that the new process runs. That is no input to the process, and what
/// a fun has captured is followed where the fun is made.
fn is_spawned_code(function: &Trace, spawn: &Site, argument: &Value) -> bool {
    let is_one_fun = matches!(*argument.origins, [Origin::Site(index)] if !function.sites[index].is_call);
    argument.atom().is_some() || (is_one_fun && spawn.arguments.len() < 3)
}

/// How each site differs from those of the function's other version. A call is the same if that version makes it as often,
/// with the same arguments, under the same conditions and in the same order.
pub(super) fn edits(own: &[Site], other: &[Site]) -> Vec<Taint> {
    let identity = |site: &Site| (site.fingerprint, site.condition.fingerprint);
    let mut counts = FxHashMap::<_, [usize; 2]>::default();
    for (version, sites) in [own, other].into_iter().enumerate() {
        for site in sites {
            counts.entry(identity(site)).or_default()[version] += 1;
        }
    }
    let is_equally_often = |site: &Site| matches!(counts[&identity(site)], [here, there] if here == there);
    let mut expected_calls = other.iter().filter(|site| site.is_call && is_equally_often(site)).map(identity);
    let mut taints = Vec::new();
    for site in own {
        let is_same =
            is_equally_often(site) && (!site.is_call || expected_calls.next() == Some(identity(site)));
        taints.push(if is_same {
            Taint::NONE
        } else if other.iter().any(|counterpart| counterpart.fingerprint == site.fingerprint) {
            Taint::CONTROL
        } else {
            Taint::ALL
        });
    }
    taints
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::{Tags, Target};

    /// Each call has a number for its arguments, and one for its condition.
    fn calls(all: &[(u64, u64)]) -> Vec<Site> {
        let call = |&(fingerprint, condition): &(u64, u64)| {
            let condition = Value { fingerprint: condition, ..Value::default() };
            Site {
                tags: Tags::default(),
                is_call: true,
                target: Target::Fun,
                arguments: Vec::new(),
                condition,
                fingerprint,
            }
        };
        all.iter().map(call).collect()
    }

    #[test]
    fn a_call_differs_by_its_arguments_its_condition_its_count_or_its_order() {
        let against = |other: &[(u64, u64)]| edits(&calls(&[(1, 0), (2, 0)]), &calls(other));
        assert_eq!(against(&[(9, 0), (1, 0), (2, 0)]), [Taint::NONE; 2]);
        assert_eq!(against(&[(9, 0), (2, 0)]), [Taint::ALL, Taint::NONE]);
        assert_eq!(against(&[(1, 0), (2, 9)]), [Taint::NONE, Taint::CONTROL]);
        assert_eq!(against(&[(1, 0), (1, 0), (2, 0)]), [Taint::CONTROL, Taint::NONE]);
        assert_eq!(against(&[(2, 0), (1, 0)]), [Taint::CONTROL; 2]);
    }
}

//! Follows the values that may differ between the two releases through one function.

use crate::beam::dependence::{Dependence, Origin, Site, Value};
use rustc_hash::FxHashMap;

/// How a call may differ.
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

    /// For a callee that gets these arguments in unknown positions.
    pub(super) const fn in_any_position(self) -> Self {
        if self.has_arguments() { self.or(Self::ARGUMENTS) } else { self }
    }
}

/// What is true of a site however its function is called.
#[derive(Clone, Copy)]
pub(super) struct Given {
    /// How the other release's code for it differs.
    pub(super) edit: Taint,
    /// Whether its result may differ even for the same arguments.
    pub(super) is_source: bool,
    /// Whether it starts a process, whose pid says nothing about the arguments.
    pub(super) is_spawn: bool,
}

/// The taint of each site, if the function is called with `entry`.
pub(super) fn of_sites(function: &Dependence, entry: Taint, given: &[Given]) -> Vec<Taint> {
    let mut taints = Vec::<Taint>::new();
    for (site, own) in function.sites.iter().zip(given) {
        let is_tainted = |value: &Value| {
            value.origins.iter().any(|origin| match *origin {
                Origin::Parameter(number) => entry.has_argument(number),
                Origin::Site(index) => {
                    given[index].is_source || (taints[index].has_arguments() && !given[index].is_spawn)
                }
            })
        };
        // The code that a new process runs is no input to it. What a fun has captured is followed where it is made.
        let names_the_code = |value: &Value| {
            let is_one_fun =
                matches!(*value.origins, [Origin::Site(index)] if !function.sites[index].is_call);
            own.is_spawn && (value.atom().is_some() || (is_one_fun && site.arguments.len() < 3))
        };
        let mut taint = own.edit;
        taint.control |= entry.control || is_tainted(&site.control);
        for (number, _) in
            (0..).zip(&site.arguments).filter(|(_, value)| is_tainted(value) && !names_the_code(value))
        {
            taint = taint.or(Taint::argument(number));
        }
        taints.push(taint);
    }
    taints
}

/// How each site differs from those of the function's other version. A call is the same if that version makes it as often,
/// with the same arguments, under the same conditions and in the same order.
pub(super) fn edits(own: &[Site], other: &[Site]) -> Vec<Taint> {
    let key = |site: &Site| (site.fingerprint, site.control.fingerprint);
    let mut surplus = FxHashMap::<_, i64>::default();
    for (sites, sign) in [(own, 1), (other, -1)] {
        for site in sites {
            *surplus.entry(key(site)).or_default() += sign;
        }
    }
    let is_common = |site: &Site| surplus[&key(site)] == 0;
    let mut common_calls = other.iter().filter(|site| site.is_call && is_common(site));
    let edit = |site: &Site| {
        if is_common(site) && (!site.is_call || common_calls.next().map(key) == Some(key(site))) {
            Taint::NONE
        } else if other.iter().any(|one| one.fingerprint == site.fingerprint) {
            Taint::CONTROL
        } else {
            Taint::ALL
        }
    };
    own.iter().map(edit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::dependence::Target;

    /// Each call has a number for its arguments, and one for its condition.
    fn calls(all: &[(u64, u64)]) -> Vec<Site> {
        let call = |&(fingerprint, condition): &(u64, u64)| {
            let control = Value { fingerprint: condition, ..Value::default() };
            Site { is_call: true, target: Target::Fun, arguments: Vec::new(), control, fingerprint }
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

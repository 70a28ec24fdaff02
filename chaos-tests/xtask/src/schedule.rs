//! Decides which steps a run has, and which of them may start.

use crate::level::Level;
use crate::step::{Load, Step};
use anyhow::bail;

/// On two processors, a third scene would starve the hosts of the others.
const WAITING_AT_ONCE: usize = 2;
const SHORT_AT_ONCE: usize = 2;
const BACKGROUND_AT_ONCE: usize = 2;

pub(crate) fn of_level(table: &[Step], level: Level) -> impl Iterator<Item = &Step> {
    table.iter().filter(move |step| step.levels.contains(&level))
}

pub(crate) fn find<'t>(table: &'t [Step], names: &[String]) -> anyhow::Result<Vec<&'t Step>> {
    let mut found = Vec::new();
    for name in names {
        let Some(step) = table.iter().find(|step| step.name == name) else {
            let all: Vec<&str> = table.iter().map(|step| step.name).collect();
            bail!("there is no step named {name:?}; choose from: {}", all.join(" "));
        };
        found.push(step);
    }
    Ok(found)
}

/// These steps and the builds that they need, in the order of the table.
pub(crate) fn with_needs(table: &[Step], wanted: &[&Step]) -> Vec<Step> {
    let mut names: Vec<&str> = wanted.iter().map(|step| step.name).collect();
    // A step needs only steps above it, so one pass upwards finds them all.
    for step in table.iter().rev() {
        if names.contains(&step.name) {
            names.extend(step.needs);
        }
    }
    table.iter().filter(|step| names.contains(&step.name)).copied().collect()
}

/// The index of the first pending step that may start. A step that has to wait for the machine keeps its place: no later
/// step starts if it would delay that one.
pub(crate) fn next(pending: &[Step], running: &[Load], passed: &[&str]) -> Option<usize> {
    let mut claimed = running.to_vec();
    for (index, step) in pending.iter().enumerate() {
        let is_ready = step.needs.iter().all(|need| passed.contains(need));
        if is_ready && fits(step.load, &claimed) {
            return Some(index);
        }
        if is_ready || step.load == Load::Alone {
            claimed.push(step.load);
        }
    }
    None
}

fn fits(load: Load, others: &[Load]) -> bool {
    let count = |kind: Load| others.iter().filter(|other| **other == kind).count();
    if count(Load::Alone) > 0 {
        return false;
    }
    match load {
        Load::Alone => others.is_empty(),
        Load::Busy => count(Load::Busy) == 0 && count(Load::Waiting) == 0,
        Load::Waiting => count(Load::Busy) == 0 && count(Load::Waiting) < WAITING_AT_ONCE,
        Load::Short => count(Load::Short) < SHORT_AT_ONCE,
        Load::Background => count(Load::Background) < BACKGROUND_AT_ONCE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::Load::{Alone, Background, Busy, Short, Waiting};
    use crate::step::Root;

    const fn step(name: &'static str, needs: &'static [&'static str], load: Load) -> Step {
        Step { name, levels: &[], needs, root: Root::No, load, command: |_| Ok(()) }
    }

    #[test]
    fn a_named_step_brings_the_builds_of_its_builds() {
        let table = [
            step("tools", &[], Short),
            step("other", &[], Busy),
            step("build", &["tools"], Busy),
            step("test", &["build"], Alone),
        ];
        let names: Vec<&str> = with_needs(&table, &[&table[3]]).iter().map(|step| step.name).collect();
        assert_eq!(names, ["tools", "build", "test"]);
    }

    #[test]
    fn an_unknown_step_is_refused_with_the_choices() {
        let error = find(&[step("first", &[], Busy)], &["first".to_owned(), "third".to_owned()]).unwrap_err();
        assert_eq!(error.to_string(), "there is no step named \"third\"; choose from: first");
    }

    #[test]
    fn only_steps_that_leave_each_other_enough_time_overlap() {
        for (load, running, starts) in [
            (Short, &[Busy][..], true),
            (Background, &[Waiting, Waiting], true),
            (Waiting, &[Waiting, Background], true),
            (Waiting, &[Waiting, Waiting], false),
            (Waiting, &[Busy], false),
            (Busy, &[Waiting], false),
            (Busy, &[Busy], false),
            (Alone, &[Background], false),
            (Background, &[Alone], false),
            (Alone, &[], true),
        ] {
            assert_eq!(
                next(&[step("step", &[], load)], running, &[]).is_some(),
                starts,
                "{load:?} beside {running:?}"
            );
        }
    }

    #[test]
    fn a_step_that_waits_for_its_build_lets_others_pass_unless_it_needs_an_idle_machine() {
        let later = step("later", &[], Waiting);
        assert_eq!(next(&[step("scene", &["build"], Waiting), later], &[Background], &[]), Some(1));
        assert_eq!(next(&[step("tests", &["build"], Alone), later], &[Background], &[]), None);
        assert_eq!(next(&[step("tests", &["build"], Alone), later], &[], &["build"]), Some(0));
    }

    #[test]
    fn a_step_that_waits_for_the_machine_is_not_overtaken() {
        let pending = [step("busy", &[], Busy), step("scene", &[], Waiting), step("lint", &[], Short)];
        assert_eq!(next(&pending, &[Waiting], &[]), Some(2));
    }
}

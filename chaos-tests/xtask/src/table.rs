//! Every step of every check. Steps start in this order, as soon as their builds and the machine's load allow.

use crate::commands::{benchmarks, builds, hosts, lints, nextest, suites};
use crate::job::Job;
use crate::level::Level::{self, All, Bench, Check, Ci, Release, Test};
use crate::step::Load::{self, Alone, Background, Busy, Short, Waiting};
use crate::step::Root::{self, No, Required, Sudo};
use crate::step::Step;

const ON_DEMAND: &[Level] = &[];
const EDIT: &[Level] = &[Check, Ci, Release];
const CHANGE: &[Level] = &[Ci, Release];
/// The release check plays a sample, and `make test-all` the whole suite.
const SUITE: &[Level] = &[Release, All];

const PACKAGED: &[&str] = &["samples", "harness", "package"];
const COMPARED: &[&str] = &["samples", "optimized", "baseline"];

pub(crate) const STEPS: &[Step] = &[
    // What every change must pass.
    step("tools", ON_DEMAND, &[], Sudo, Short, builds::tools),
    step("linters", ON_DEMAND, &[], Sudo, Short, builds::linters),
    step("build", ON_DEMAND, &[], No, Busy, builds::everything),
    step("samples", ON_DEMAND, &["tools"], No, Short, builds::samples),
    step("format", EDIT, &[], No, Short, lints::format),
    step("bug-patches", CHANGE, &[], No, Short, lints::bug_patches),
    step("shell", CHANGE, &["linters"], No, Short, lints::shell),
    step("perl", CHANGE, &["linters"], No, Short, lints::perl),
    step("web", CHANGE, &["linters"], No, Short, lints::web),
    step("erlang", CHANGE, &["linters"], No, Short, lints::erlang),
    step("workflows", CHANGE, &["linters"], No, Short, lints::workflows),
    step("dependencies", CHANGE, &["linters"], No, Short, lints::dependencies),
    step("advisories", CHANGE, &["linters"], No, Short, lints::advisories),
    step("clippy", EDIT, &["build"], No, Short, lints::clippy),
    step("tests", &[Check, Test, Ci, Release], &["samples", "build"], No, Alone, nextest::of_level),
    step("docs", &[Release], &["samples", "build"], No, Alone, nextest::of_manual),
    // The builds of the long suites.
    step("harness", ON_DEMAND, &[], No, Busy, builds::harness),
    step("package", &[Release], &["tools"], No, Busy, builds::package),
    step("optimized", ON_DEMAND, &[], No, Busy, builds::optimized),
    step("baseline", ON_DEMAND, &[], No, Busy, builds::baseline),
    step("released", ON_DEMAND, &["harness"], No, Background, builds::released),
    step("simulator", ON_DEMAND, &["package"], No, Background, builds::simulator),
    // These use the processor time that the scenes below leave.
    step("sim", SUITE, &["simulator"], No, Background, suites::sim),
    step("sim-bugs", SUITE, &["simulator"], No, Background, suites::sim_bugs),
    step("macos", &[Release], &[], No, Background, lints::macos),
    // Scenes that run two at a time, the longest first.
    step("failover", SUITE, PACKAGED, Required, Waiting, hosts::failover),
    step("healing", &[Release], PACKAGED, Required, Waiting, hosts::healing),
    step("alerts", &[Release], PACKAGED, Required, Waiting, hosts::alerts),
    step("first-site", SUITE, PACKAGED, Required, Waiting, hosts::first_site),
    step("year", SUITE, PACKAGED, Required, Waiting, hosts::year),
    step("distribution", SUITE, PACKAGED, Required, Waiting, hosts::distribution),
    step("operations", SUITE, PACKAGED, Required, Waiting, hosts::operations),
    step("https", SUITE, PACKAGED, Required, Waiting, hosts::https),
    step("domains", SUITE, PACKAGED, Required, Waiting, hosts::domains),
    step("faults", SUITE, PACKAGED, Required, Waiting, hosts::faults),
    step("servicing", SUITE, PACKAGED, Required, Waiting, hosts::servicing),
    step("upgrade", SUITE, &["samples", "package", "released"], Required, Waiting, hosts::upgrade),
    step("incidents", SUITE, PACKAGED, Required, Waiting, hosts::incidents),
    step("once", SUITE, PACKAGED, Required, Waiting, hosts::once),
    step("zoo", SUITE, PACKAGED, Required, Waiting, hosts::zoo),
    step("overlap", SUITE, PACKAGED, Required, Waiting, hosts::overlap),
    step("walk", &[Release], PACKAGED, Required, Waiting, hosts::walk),
    step("rehearsals", SUITE, PACKAGED, Required, Waiting, hosts::rehearsals),
    step("realistic", &[Release], PACKAGED, Required, Waiting, hosts::realistic),
    step("sites", &[Release], PACKAGED, Required, Waiting, hosts::sites),
    step("compare", SUITE, PACKAGED, Required, Waiting, suites::compare),
    step("bench", SUITE, PACKAGED, No, Waiting, suites::bench),
    // Each of these compiles releases while several VMs are under load, so together they would starve each other.
    step("changes", SUITE, PACKAGED, No, Busy, suites::changes),
    step("clusters", SUITE, PACKAGED, Required, Busy, suites::clusters),
    // A host that boots would keep the disks of the crash matrix busy, which is another reason to run that apart.
    step("proxy", SUITE, PACKAGED, Required, Busy, hosts::proxy),
    step("crash-matrix", SUITE, &["samples", "harness"], Required, Busy, suites::crash_matrix),
    step("fuzz", SUITE, &["tools", "harness"], No, Busy, suites::fuzz),
    step("test-slow", SUITE, &["samples", "build"], No, Alone, nextest::slow),
    step("kernel", &[All], &["package"], Required, Busy, suites::kernel),
    step("arm64", &[All], &[], Required, Busy, suites::arm64),
    // These need the internet. The workflow `upstream.yml` names them.
    step("unmaintained", ON_DEMAND, &["linters"], No, Short, lints::unmaintained),
    step("newest-otp", ON_DEMAND, PACKAGED, Required, Busy, hosts::newest_otp),
    // The weekly workflow names these.
    step("fault-matrix", ON_DEMAND, PACKAGED, Required, Busy, hosts::fault_matrix),
    step("long-walk", ON_DEMAND, PACKAGED, Required, Busy, hosts::long_walk),
    // Each of these runs this version and the previous release in turns.
    step("consensus", &[Bench], COMPARED, No, Alone, benchmarks::consensus),
    step("hot-upgrade", &[Bench], COMPARED, No, Alone, benchmarks::hot_upgrade),
    step("driver", &[Bench], COMPARED, No, Alone, benchmarks::driver),
    step("large-release", &[Bench], COMPARED, No, Alone, benchmarks::large_release),
    step("latencies", &[Bench], COMPARED, No, Alone, benchmarks::latencies),
    step("processes", &[Bench], COMPARED, No, Alone, benchmarks::processes),
    step("gates", &[Bench], COMPARED, No, Alone, benchmarks::gates),
    step("deploy", &[Bench], COMPARED, No, Alone, benchmarks::deploy),
    step("aging", &[Bench], COMPARED, No, Alone, benchmarks::aging),
    step("analysis", &[Bench], COMPARED, No, Alone, benchmarks::analysis),
    step("pauses", &[Bench], COMPARED, No, Alone, benchmarks::pauses),
    step("edits", &[Bench], COMPARED, Required, Alone, benchmarks::edits),
    step("throughput", &[Bench], COMPARED, Required, Alone, benchmarks::throughput),
    step("installation", &[Bench], COMPARED, Required, Alone, benchmarks::installation),
];

const fn step(
    name: &'static str,
    levels: &'static [Level],
    needs: &'static [&'static str],
    root: Root,
    load: Load,
    command: fn(&mut Job<'_>) -> anyhow::Result<()>,
) -> Step {
    Step { name, levels, needs, root, load, command }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a step could wait forever.
    #[test]
    fn names_are_unique_and_a_step_needs_only_steps_above_it() {
        let mut above = Vec::new();
        for step in STEPS {
            assert!(!above.contains(&step.name), "{} is there twice", step.name);
            for need in step.needs {
                assert!(above.contains(need), "{} needs {need}", step.name);
            }
            above.push(step.name);
        }
    }

    #[test]
    fn the_release_check_includes_ci() {
        for step in STEPS.iter().filter(|step| step.is_part_of_ci()) {
            assert!(step.levels.contains(&Release), "{}", step.name);
        }
    }
}

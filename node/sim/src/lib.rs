//! A deterministic simulator that runs the daemon's own code on one thread, in virtual time: raft, the replicated
//! state, rollouts, agents and health checks. The network, disks, clocks, hosts and operators are simulated, with
//! injected faults. The same seed produces the same trace on every machine.

pub mod chores;
pub mod clock;
pub mod coverage;
pub mod daemon;
pub mod deploys;
pub mod disk;
pub mod figures;
pub mod genesis;
pub mod host;
pub mod intervention;
pub mod machine;
pub mod outages;
pub mod promises;
pub mod random;
pub mod rare_cases;
pub mod report;
pub mod run;
pub mod schedule;
pub mod trace;
pub mod world;

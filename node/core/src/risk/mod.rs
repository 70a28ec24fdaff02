//! Risks: harm that relupd can foresee. A terminal asks about each, and a script is refused unless a flag or a key of the
//! spec accepts it. The daemon finds most of them, and relupctl those that need a checkout or a local file.
//!
//! A risk must be rare, or teams pass its flag every time.

mod access;
mod authors;
mod defaults;
mod failed_release;
mod kind;
mod of_plan;
mod texts;

pub use access::{dropped_domains, public_site};
pub use authors::{LostEntry, lost_entries, record_authors};
pub use kind::{ALLOW_DOWNTIME, ALLOW_PUBLIC, FORCE, RESTORE_SECRETS, RETRY, Risk, RiskKind, SKIP_NODE, TO};
pub use of_plan::{PlanFacts, of_plan, of_spec};

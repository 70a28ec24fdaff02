//! Compares two releases, and decides whether a hot upgrade between them is safe. This crate accesses neither a disk nor a
//! VM: the caller supplies the files, and the answers of the VM.
//!
//! # From one change to its verdict
//!
//! A shop keeps its prices in an ETS table, and a commit raises the tax rate:
//!
//! ```erlang
//! %% shop_tax.erl
//! rate() -> 19.      % becomes 21
//!
//! %% shop_prices.erl
//! put(Item, Net) -> ets:insert(prices, {Item, Net * (100 + shop_tax:rate())}).
//! ```
//!
//! 1. **Bytecode** (`releases`, `beam`). Both releases are opened, and a module is parsed when something asks for it. The
//!    code of `rate/0` is `move 19, x0; return` in one, and `move 21, x0; return` in the other.
//! 2. **Differences** (`diff`). The two versions of `rate/0` have different digests, so it is a changed function. Line
//!    numbers and build paths do not count. The configuration and all other files are the same.
//! 3. **Callers** (`graph`). The walk up the call graph finds that `put/2` calls `rate/0`.
//! 4. **Rules** (`rules`). Each looks for one way in which loading the new code goes wrong. Here none finds any: no
//!    `init/1` leads to `rate/0`, no record or map has changed its shape, and no two changed functions can meet.
//! 5. **Holders** (`holders`). What the old code made may still be somewhere. Tracking the registers of `put/2` shows that
//!    the result of `rate/0` flows into the second argument of `ets:insert/2`, whose first is the atom `prices`.
//!    `libraries.toml` says that this call writes to a table, so the table `prices` becomes a [`Candidate`].
//! 6. **Changes** (`relup`). [`DerivedRelup::between`] returns all of this as [`Changes`]: load `shop_tax`, and look for the
//!    table `prices`. The cluster stores that.
//! 7. **Inspection.** Each node asks its VM, which is up to the crate `relupd-otp`. The [`Inspection`] says that the table
//!    exists.
//! 8. **Verdict** (`verdict`). [`verdict_on`] combines the changes, the inspection and the app's spec. By default it says
//!
//!    ```text
//!    hot: 1 module; keeps state: ETS table prices
//!    ```
//!
//!    and with `stateful = "restart"`
//!
//!    ```text
//!    restart: ETS table prices may keep what the old code made (shop_tax:rate/0 -> shop_prices:put/2); a deploy with --hot would keep that state
//!    ```
//!
//! `tests/front_page.rs` runs this example. The verdict and its reasons are types of `relupd_release::verdict`, so that the
//! crates which only pass them on do not depend on this one.
//!
//! When in doubt, the analysis asks for a restart: a module that cannot be parsed, or a call that `libraries.toml` does not
//! know, never counts as harmless.

mod beam;
mod diff;
mod graph;
mod holders;
mod libraries;
mod library_writes;
mod reachable;
mod releases;
mod relup;
mod rules;
mod verdict;

pub use beam::{Beam, BeamError, Interface, Kind, Records, StartFunction, key_term};
pub use diff::applications::ApplicationChange;
pub use diff::code::changed_code;
pub use diff::configuration::KeyChange;
pub use diff::kind::ChangeKind;
pub use diff::library_modules::ModuleChange;
pub use diff::summary::ReleaseDiff;
pub use diff::supervisors::{Children, SupervisorChange};
pub use diff::tasks::changes_task;
pub use diff::test_boot::start_alike;
pub use holders::{Candidate, Cause, Place};
pub use libraries::{JobLibrary, Store, is_platform, job_libraries, platform_applications};
pub use library_writes::{LibraryWrite, library_writes};
pub use releases::{BuildInfo, ReadEntry, Release};
pub use relup::{Appups, Changes, DerivedRelup, Upgrade, appup_template};
pub use rules::coverage::Witnesses;
pub use rules::loading::{Funs, Load};
pub use rules::shapes::{Shape, ShapeChange};
pub use rules::startup::{BootChange, BootFact, Starters, StartupChange, Users};
pub use rules::work::Work;
pub use verdict::{BootRecord, HeldFun, HeldShape, Inspection, verdict_on, verdict_without_vm};

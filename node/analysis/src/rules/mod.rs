//! Each rule looks at the differences between two releases for one way in which a hot upgrade can go wrong.
//!
//! A rule is a function of a [`Comparison`]. It never sees a VM, so it returns either a certain reason to restart, or
//! something to look for in the VM. `apply_rules` in `relup/derive.rs` calls every rule, and collects the results in
//! [`Changes`](crate::Changes).
//!
//! | rule | finds |
//! |---|---|
//! | [`loading`] | what to load, and the modules that cannot be loaded or converted |
//! | [`startup`] | changes to code and files that only run when something starts |
//! | [`shapes`] | values that the old code made, and the new code cannot use |
//! | [`timers`] | the processes whose timers may carry such a value |
//! | [`connections`] | the LiveViews, channels and sockets to renew |
//! | [`queries`] | changes that Ecto's cache of queries would miss |
//! | [`versions`] | versions of OTP and of libraries that are newer than relupd knows |
//! | [`work`] | the requests and jobs that must not be under way during the load |
//! | [`processes`] | the processes that need care when the VM is inspected |
//! | [`appups`] | what the instructions of an appup leave out |

pub(crate) mod appups;
mod comparison;
pub(crate) mod connections;
pub(crate) mod coverage;
pub(crate) mod loading;
pub(crate) mod processes;
pub(crate) mod queries;
pub(crate) mod shapes;
pub(crate) mod startup;
pub(crate) mod timers;
pub(crate) mod versions;
pub(crate) mod work;

pub(crate) use comparison::Comparison;

//! Runs the rules for one kind of relup, and collects what they find in [`Changes`].
//!
//! A *derived* relup is one that relupd makes from the differences. A *shipped* relup comes with the releases, and is only
//! checked.

mod changes;
mod derive;
mod derived;
mod shipped;
mod template;

pub use changes::Changes;
pub use derived::{Appups, DerivedRelup, Upgrade};
pub use template::appup_template;

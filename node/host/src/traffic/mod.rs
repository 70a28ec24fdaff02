//! Moves an app's traffic from one instance to the next. Start with `restart.rs`, which has every step of a hold and
//! of an overlap. `kernel.rs`, `keeper.rs` and `redirect` matter only to apps that are not behind the proxy.

mod interfaces;
mod keeper;
mod kernel;
pub mod redirect;
mod restart;
mod slots;

pub use interfaces::{AppProxy, SlotVms};
pub use keeper::keep_redirect;
pub use kernel::Kernel;
pub use restart::Traffic;
pub use slots::SlotRecord;

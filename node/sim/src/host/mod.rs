//! A simulated app on a host: its files, VM, service manager and health. OTP's release handling follows its measured
//! behaviour, including its flaws. An operation starts at a virtual time, takes the same steps as the real driver, and
//! returns the driver's own result types, or never completes if the daemon dies. A daemon sees only what the real
//! driver's `classify` concludes from the same files and replies; the promises see the true state.

mod app;
mod catalog;
mod change;
mod disk;
mod driver;
mod fault;
mod files;
mod guard;
mod health;
mod lease;
mod operation;
mod proxy;
mod release;
mod routing;
mod settings;
mod setup;
mod signals;
mod slots;
mod state;
mod surroundings;
#[cfg(test)]
mod tests;
mod truth;
mod vm;

pub use app::SimulatedApp;
pub use catalog::Catalog;
pub use change::{ChangeCause, ChangedVersion, VersionChange};
pub use fault::HostFault;
pub use health::HealthMonitor;
pub use operation::{HostEvent, Operation, OperationId, OperationResult};
pub use proxy::{HOLD_RENEWAL, ProxyEvent, RouteInputs};
pub use release::{BootBehaviour, HealthBehaviour, Release, ReleaseBehaviour, ReleaseOdds, RelupBehaviour};
pub use settings::{Setting, SettingsBehaviour, VALUES, VARIABLE};
pub use setup::{AppSetup, ServiceManager};
pub use surroundings::Surroundings;
pub use truth::{ProcessTruth, Truth, VmTruth};

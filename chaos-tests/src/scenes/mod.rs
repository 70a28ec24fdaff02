//! Rollouts that end-to-end tests play on a local cluster. A scene fails if something is not as promised, and returns
//! what it has counted.

mod database;
mod rollouts;
mod settings;

pub use database::migrate_database;
pub use rollouts::{
    SceneContext, crash_code_change, form_cluster, install_first, kill_leader, revert_unhealthy_release,
    upgrade_hot,
};
pub use settings::revert_version_and_port;

//! The connection to the system bus, and the parts of systemd's D-Bus interface that relupd uses
//! (org.freedesktop.systemd1(5)).

use crate::service::job::JobUnit;
use relupd_core::ids::AppName;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::sync::Mutex;
use zbus::{Connection, OwnedObjectPath, OwnedVariant, proxy};

/// `None` before the first job.
pub(super) type Listening = Arc<Mutex<Option<UnixListener>>>;

/// The system bus. Connects on first use, and clones share the connection until it breaks.
#[derive(Clone, Debug, Default)]
pub struct SystemBus {
    connection: Arc<Mutex<Option<Connection>>>,
    /// The sockets that the job units connect to, by app.
    pub(super) jobs: Arc<Mutex<BTreeMap<(AppName, JobUnit), Listening>>>,
}

impl SystemBus {
    pub async fn connection(&self) -> zbus::Result<Connection> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = &*current {
            return Ok(connection.clone());
        }
        Ok(current.insert(Connection::system().await?).clone())
    }

    /// Drops a broken connection, usually after a restart of the bus. The next call reconnects.
    pub(super) async fn forget(&self) {
        *self.connection.lock().await = None;
    }
}

/// Whether the connection itself can no longer be used.
pub(super) fn is_broken(error: &zbus::Error) -> bool {
    match error {
        zbus::Error::InputOutput(_) => true,
        zbus::Error::FDO(error) => matches!(**error, zbus::fdo::Error::Disconnected(_)),
        _ => false,
    }
}

/// Whether systemd reports that this connection is already subscribed to its signals.
pub(super) fn is_subscribed(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(name, _, _) if name.as_str() == "org.freedesktop.systemd1.AlreadySubscribed")
}

#[proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
pub trait Manager {
    fn subscribe(&self) -> zbus::Result<()>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
    fn reset_failed_unit(&self, name: &str) -> zbus::Result<()>;
    #[zbus(signal)]
    fn job_removed(&self, id: u32, job: OwnedObjectPath, unit: String, result: String) -> zbus::Result<()>;
}

#[proxy(interface = "org.freedesktop.DBus.Properties", default_service = "org.freedesktop.systemd1")]
pub(crate) trait AllProperties {
    /// An empty name selects all interfaces.
    fn get_all(&self, interface: &str) -> zbus::Result<HashMap<String, OwnedVariant>>;

    #[zbus(signal)]
    fn properties_changed(
        &self,
        interface: String,
        changed: HashMap<String, OwnedVariant>,
        invalidated: Vec<String>,
    ) -> zbus::Result<()>;
}

#[proxy(interface = "org.freedesktop.systemd1.Service", default_service = "org.freedesktop.systemd1")]
pub(crate) trait ServiceUnit {
    #[zbus(property, name = "MainPID")]
    fn main_pid(&self) -> zbus::Result<u32>;
    #[zbus(property, name = "TimeoutStopUSec")]
    fn timeout_stop_microseconds(&self) -> zbus::Result<u64>;

    #[zbus(property)]
    fn ambient_capabilities(&self) -> zbus::Result<u64>;
    /// As `NAME=value`. Excludes variables from environment files.
    #[zbus(property)]
    fn environment(&self) -> zbus::Result<Vec<String>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broken_connection_causes_a_reconnect() {
        let io = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert!(is_broken(&zbus::Error::from(io)));
        assert!(is_broken(&zbus::Error::from(zbus::fdo::Error::Disconnected(String::new()))));
        assert!(!is_broken(&zbus::Error::from(zbus::fdo::Error::AccessDenied(String::new()))));
    }
}

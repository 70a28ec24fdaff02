//! The apps that are open on this node.

use super::commands::RunningCommands;
use super::lease::LeaseKeeper;
use relupd_core::ids::AppName;
use relupd_host::driver::Driver;
use relupd_otp::driver::ErlangDriver;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// The references are weak because a worker must drop its driver before opening the next. Upgrade them only briefly.
#[derive(Clone)]
pub(crate) struct OpenApp {
    pub(super) driver: Weak<Driver>,
    pub(super) erlang: Option<Weak<ErlangDriver>>,
    pub(super) lease: Weak<LeaseKeeper>,
}

#[derive(Clone, Default)]
pub(crate) struct OpenDrivers {
    apps: watch::Sender<BTreeMap<AppName, OpenApp>>,
    /// They outlive the driver that started them.
    pub(super) commands: RunningCommands,
}

impl OpenDrivers {
    pub(super) fn insert(&self, name: AppName, app: OpenApp) {
        self.apps.send_modify(|open| drop(open.insert(name, app)));
    }

    pub(super) fn get(&self, app: &AppName) -> Option<Arc<Driver>> {
        self.apps.borrow().get(app)?.driver.upgrade()
    }

    pub(super) fn erlang(&self, app: &AppName) -> Option<Arc<ErlangDriver>> {
        self.apps.borrow().get(app)?.erlang.as_ref()?.upgrade()
    }

    pub(super) fn lease(&self, app: &AppName) -> Option<Arc<LeaseKeeper>> {
        self.apps.borrow().get(app)?.lease.upgrade()
    }

    pub(super) fn names(&self) -> Vec<AppName> {
        self.apps.borrow().keys().cloned().collect()
    }

    /// Notifies whenever a driver is opened.
    pub(super) fn changes(&self) -> watch::Receiver<BTreeMap<AppName, OpenApp>> {
        self.apps.subscribe()
    }
}

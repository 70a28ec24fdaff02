//! Follows how a unit's main process exits. systemd signals each exit, including those of a VM that never booted.

use super::SystemdService;
use super::bus::{AllPropertiesProxy, ManagerProxy, is_subscribed};
use futures::StreamExt as _;
use nix::libc::CLD_EXITED;
use relupd_core::instance::Exit;
use std::collections::HashMap;
use std::time::Duration;
use zbus::OwnedVariant;

const RECONNECT_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct MainExit {
    /// Many signals describe the same exit, and this tells it from the next one.
    microseconds: u64,
    pid: u32,
    exit: Exit,
}

impl SystemdService {
    pub(super) async fn keep_recording_exits(&self, instance: &str) {
        loop {
            if let Err(error) = self.record_exits(instance).await {
                tracing::debug!(unit = self.unit, %error, "cannot follow the unit's exits; retrying");
                if super::bus::is_broken(&error) {
                    self.bus.forget().await;
                }
            }
            tokio::time::sleep(RECONNECT_AFTER).await;
        }
    }

    /// Returns when the bus disconnects.
    async fn record_exits(&self, instance: &str) -> zbus::Result<()> {
        let (connection, path) = self.loaded_unit().await?;
        match ManagerProxy::new(&connection).await?.subscribe().await {
            Err(error) if is_subscribed(&error) => {}
            subscribed => subscribed?,
        }
        let unit = AllPropertiesProxy::builder(&connection).path(path).build().await?;
        let mut last = main_exit(&unit.get_all("").await?).map(|ended| ended.microseconds);
        let mut changes = unit.receive_properties_changed().await?;
        while let Some(change) = changes.next().await {
            if let Some(ended) = main_exit(change.args()?.changed())
                && last != Some(ended.microseconds)
            {
                last = Some(ended.microseconds);
                self.exits.record(instance, ended.pid, ended.exit);
            }
        }
        Ok(())
    }
}

/// `None` while the process runs, or if these are other properties.
fn main_exit(properties: &HashMap<String, OwnedVariant>) -> Option<MainExit> {
    let microseconds = u64::try_from(properties.get("ExecMainExitTimestampMonotonic")?).ok()?;
    if microseconds == 0 {
        return None;
    }
    let status = i32::try_from(properties.get("ExecMainStatus")?).ok()?;
    let exit = if <&str>::try_from(properties.get("Result")?).ok()? == "oom-kill" {
        Exit::OutOfMemory
    } else if i32::try_from(properties.get("ExecMainCode")?).ok()? == CLD_EXITED {
        Exit::Code(status)
    } else {
        Exit::Signal(status)
    };
    Some(MainExit { microseconds, pid: u32::try_from(properties.get("ExecMainPID")?).ok()?, exit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::libc::CLD_KILLED;

    fn exit(microseconds: u64, result: &'static str, code: i32, status: i32) -> Option<Exit> {
        let properties = [
            ("ExecMainExitTimestampMonotonic", OwnedVariant::from(microseconds)),
            ("ExecMainPID", OwnedVariant::from(7_u32)),
            ("ExecMainCode", OwnedVariant::from(code)),
            ("ExecMainStatus", OwnedVariant::from(status)),
            ("Result", OwnedVariant::from(zbus::Str::from(result))),
        ];
        main_exit(&properties.map(|(name, value)| (name.to_owned(), value)).into()).map(|ended| ended.exit)
    }

    #[test]
    fn the_cause_comes_from_the_properties_of_the_unit() {
        assert_eq!(exit(0, "success", 0, 0), None);
        assert_eq!(exit(1, "exit-code", CLD_EXITED, 9), Some(Exit::Code(9)));
        assert_eq!(exit(1, "signal", CLD_KILLED, 9), Some(Exit::Signal(9)));
        assert_eq!(exit(1, "oom-kill", CLD_KILLED, 9), Some(Exit::OutOfMemory));
    }
}

//! The releases that one-off commands run in, so that the cleanup does not delete them meanwhile.

use relupd_core::clock::Monotonic;
use relupd_core::ids::{AppName, CommandId, ReleaseVersion};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// A host stops a command within this time after its last poll.
const UNPOLLED: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(super) struct RunningCommands(watch::Sender<BTreeMap<CommandId, Running>>);

struct Running {
    app: AppName,
    version: ReleaseVersion,
    polled: Monotonic,
}

impl RunningCommands {
    pub(super) fn begin(&self, id: CommandId, app: AppName, version: ReleaseVersion, now: Monotonic) {
        self.0.send_modify(|all| {
            all.retain(|_, one| now.since(one.polled) < UNPOLLED);
            all.insert(id, Running { app, version, polled: now });
        });
    }

    pub(super) fn poll(&self, id: CommandId, now: Monotonic) {
        self.0.send_modify(|all| all.get_mut(&id).into_iter().for_each(|one| one.polled = now));
    }

    pub(super) fn end(&self, id: CommandId) {
        self.0.send_modify(|all| drop(all.remove(&id)));
    }

    pub(super) fn uses(&self, app: &AppName, version: &ReleaseVersion, now: Monotonic) -> bool {
        let is_running = |one: &&Running| now.since(one.polled) < UNPOLLED;
        self.0.borrow().values().filter(is_running).any(|one| one.app == *app && one.version == *version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn a_release_is_in_use_until_its_command_ends_or_is_no_longer_polled() {
        let (commands, version): (_, ReleaseVersion) = (RunningCommands::default(), "1.0.0".parse().unwrap());
        let (id, at) =
            (CommandId::from_parts(1, 1), |seconds| Monotonic::from_start(Duration::from_secs(seconds)));
        let is_used = |seconds| commands.uses(&samples::app(), &version, at(seconds));
        commands.begin(id, samples::app(), version.clone(), at(0));
        commands.poll(id, at(50));
        assert!(is_used(100) && !is_used(110));
        assert!(!commands.uses(&samples::app(), &"2.0.0".parse().unwrap(), at(50)));
        commands.end(id);
        assert!(!is_used(51));
    }
}

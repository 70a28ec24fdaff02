//! Ends an overlap without losing a global name.
//!
//! A process that finds its name taken at boot often gives up, and leaves the work to the old instance. Once that has
//! stopped, the process runs nowhere until the new instance boots again.

use super::executor::ActionExecutor;
use relupd_core::driver::DriverError;
use relupd_core::format::Format;
use relupd_core::state::app::Order;
use relupd_core::state::command::Command;
use relupd_host::driver::hooks::HookTrigger;
use relupd_otp::queries::app_vm::AppVm;
use relupd_otp::queries::data::GlobalName;
use relupd_sys::failure::LogFailure as _;
use std::time::Duration;

/// How long, and how often, to look for a process that takes a name over.
const TAKEOVER_POLLS: u32 = 25;
const TAKEOVER_POLL: Duration = Duration::from_millis(200);

impl ActionExecutor {
    pub(super) async fn end_old(&self) -> Result<(), DriverError> {
        let state = self.context.state().borrow().clone();
        let vm = self.context.app_vm(&self.app).filter(|_| state.format >= Format::OF_0_7);
        let names = match &vm {
            Some(vm) => {
                vm.names_of_old_instance().await.ok_or_debug("cannot list the old instance's global names")
            }
            None => None,
        };
        self.driver.steps().await.overlap()?.end_old().await?;

        let Some((vm, names)) = vm.zip(names).filter(|(_, names)| !names.is_empty()) else { return Ok(()) };
        let Some(name) = first_lost(&vm, &names).await else { return Ok(()) };
        tracing::warn!(app = %self.app, name, "no process took over a global name; restarting the app");
        let reported = self
            .context
            .propose(Command::ReportLostName { node: self.node, app: self.app.clone(), name })
            .await;
        let order =
            state.apps.get(&self.app).and_then(|app| app.instances.get(&self.node)?.assignment.as_ref());
        if reported.is_ok() && order.is_some_and(|order| order.order == Order::Upgrade) {
            // A trial is restarted by its rollout, which would take another VM for a crash.
            return Ok(());
        }
        // The agent starts it again.
        self.driver.steps_for(HookTrigger::Repair).await.stop().await
    }
}

/// `None` if each name has an owner again, or if the VM does not tell. The health checks judge such a VM.
async fn first_lost(vm: &AppVm, names: &[GlobalName]) -> Option<String> {
    let mut lost = None;
    for _ in 0..TAKEOVER_POLLS {
        tokio::time::sleep(TAKEOVER_POLL).await;
        lost = Some(
            vm.missing_names(names).await.ok_or_debug("cannot look up global names")?.into_iter().next()?,
        );
    }
    lost
}

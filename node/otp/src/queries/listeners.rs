//! Lists the addresses at which an app's clients reach its VM.

use super::app_vm::{AppVm, TIMEOUT};
use crate::audit::sockets::first_ephemeral_port;
use crate::error::Result;
use std::collections::BTreeSet;
use std::net::SocketAddr;

impl AppVm {
    /// The VM's TCP listeners, without those of distribution and those whose port the kernel may have chosen. `None`
    /// if the VM is not running.
    pub async fn fixed_listeners(&self) -> Result<Option<BTreeSet<SocketAddr>>> {
        let Some(pid) = self.pid().await? else { return Ok(None) };
        let (process, distribution) = tokio::try_join!(self.inspect(pid, TIMEOUT), self.distribution())?;
        let (of_distribution, ephemeral) =
            ([distribution.plain, distribution.tls].concat(), first_ephemeral_port());
        let is_fixed =
            |address: &SocketAddr| address.port() < ephemeral && !of_distribution.contains(&address.port());
        Ok(Some(
            process
                .sockets
                .iter()
                .filter(|socket| !socket.is_udp)
                .map(|socket| socket.address)
                .filter(is_fixed)
                .collect(),
        ))
    }
}

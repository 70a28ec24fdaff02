//! Logs in to the hosts and inspects them.

use super::facts::{self, Facts};
use super::shell::Shell;
use crate::error::Context as _;
use crate::human;
use crate::ssh::{Host, Prompts};
use futures::future::join_all;

/// Returns a result for each host, in their order. Logins that need the user take turns.
pub(super) async fn inspect(
    hosts: &[Host],
    app: &str,
) -> anyhow::Result<Vec<anyhow::Result<(Shell, Facts)>>> {
    let mut shells = hosts.iter().cloned().map(Shell::new).collect::<anyhow::Result<Vec<_>>>()?;
    let logins = join_all(shells.iter_mut().map(|shell| shell.log_in(Prompts::Never))).await;
    let mut ready = Vec::new();
    for (mut shell, login) in shells.into_iter().zip(logins) {
        ready.push(shell.finish_login(login).await.map(|()| shell));
    }
    let inspections = ready.into_iter().map(async |shell| {
        let shell = shell?;
        let output = shell.run(facts::SCRIPT, &[app], &[]).await.context("cannot inspect it")?;
        let facts = Facts::parse(&output, shell.arrival, human::now()).context("cannot use it")?;
        Ok((shell, facts))
    });
    Ok(join_all(inspections).await)
}

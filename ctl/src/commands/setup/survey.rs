//! Logs in to the hosts and inspects them.

use super::facts::{self, Facts};
use super::shell::Shell;
use crate::error::{Context as _, describe};
use crate::human;
use crate::ssh::{self, Host, Prompts};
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
        ready.push(finish_login(&mut shell, login).await.map(|()| shell));
    }
    let inspections = ready.into_iter().map(async |shell| {
        let shell = shell?;
        let output = shell.run(facts::SCRIPT, &[app], &[]).await.context("cannot inspect it")?;
        let facts = Facts::parse(&output, shell.arrival, human::now()).context("cannot use it")?;
        Ok((shell, facts))
    });
    Ok(join_all(inspections).await)
}

async fn finish_login(shell: &mut Shell, first_try: anyhow::Result<bool>) -> anyhow::Result<()> {
    let needs_password = match first_try {
        Err(error) if ssh::can_ask(&describe(&error).text) => shell.log_in(Prompts::Allowed).await?,
        other => other?,
    };
    if needs_password { shell.ask_for_password().await } else { Ok(()) }
}

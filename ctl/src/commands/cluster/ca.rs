//! `relupctl cluster ca`, `rotate-ca` and `rejoin`.

use super::compromise::{self, KeepArgs};
use crate::connection::{Remote, Session, answer, present};
use crate::error::exit::{Exit, ServerError};
use crate::error::suggestions::elsewhere;
use crate::output::OutputFormat;
use crate::prompt::confirm::confirmed;
use crate::view::authority::{awaited, hints, step_text, text};
use relupd_core::ids::Digest;
use relupd_core::{ensure, message};
use relupd_proto::api::v1;
use serde::Serialize;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(200);

/// Nodes that are up confirm a step within this many polls, so only the others are named.
const PATIENT_POLLS: u32 = 15;

#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    /// End trust in the old CA at once, and keep only the nodes and operators that you confirm; run it on a voter
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    keep: KeepArgs,
    /// Do not wait for operators; those who have not renewed their certificate need the fingerprint afterwards
    #[arg(long, conflicts_with = "now")]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

#[derive(Serialize)]
struct Rotated {
    #[serde(flatten)]
    authority: v1::Authority,
    #[serde(flatten)]
    replaced: Option<v1::ReplaceCaResponse>,
}

/// Accepts upper case, and the spaces or colons with which people pass fingerprints on.
pub(super) fn fingerprint(text: &str) -> Result<Digest, String> {
    let digits: String = text.chars().filter(|c| !c.is_whitespace() && *c != ':').collect();
    digits
        .to_ascii_lowercase()
        .parse()
        .map_err(|_| "expected the 64 hex digits that `relupctl cluster ca` prints".to_owned())
}

async fn get(session: &Session) -> anyhow::Result<v1::Authority> {
    present(answer(session.authority().get_authority(v1::GetAuthorityRequest {}).await)?.authority)
}

pub(super) async fn show(session: &Session) -> anyhow::Result<()> {
    let authority = get(session).await?;
    session.format.print(&authority, text)?;
    hints(&authority).into_iter().for_each(|hint| session.format.note(hint));
    Ok(())
}

pub(super) async fn rotate(args: RotateArgs, mut session: Session) -> anyhow::Result<Exit> {
    let mut replaced = None;
    if args.now {
        replaced = Some(compromise::replace(&args.keep, args.yes, &session).await?);
    } else if get(&session).await?.rotation.is_none() {
        let question = "Replace the CA and every node's keys? Earlier backups will be outdated. [y/N] ";
        ensure!(args.yes || confirmed(question)?, "cancelled; nothing was changed");
        answer(session.authority().rotate_ca(v1::RotateCaRequest {}).await)?;
    }
    let (format, timeout) = (session.format, session.timeout.unwrap_or(Duration::MAX));
    let followed = tokio::select! {
        authority = follow(&mut session, args.force) => authority.map(Some),
        _ = tokio::signal::ctrl_c() => Ok(None),
        () = sleep(timeout) => Ok(None),
    };
    let Ok(Some(authority)) = followed else {
        // As text, the exposed secrets were listed before.
        if format == OutputFormat::Json
            && let Some(replaced) = replaced
        {
            format.print(&replaced, |_| String::new())?;
        }
        format
            .note(message!("\nthe rotation continues"; hint: "follow it with `relupctl cluster rotate-ca`"));
        return followed.map(|_| Exit::InProgress);
    };
    let rotated = Rotated { authority, replaced };
    format.print(&rotated, |rotated| format!("the old CA is retired\n{}", text(&rotated.authority)))?;
    hints(&rotated.authority).into_iter().for_each(|hint| format.note(hint));
    format.note(elsewhere(
        "next: run `relupctl cluster backup FILE --encrypt-to KEY_FILE` on a voter, and destroy the earlier backups",
    ));
    Ok(Exit::Done)
}

/// Reports each step until the rotation has completed. Outlasts elections, and the loss of the connected node.
async fn follow(session: &mut Session, skips_operators: bool) -> anyhow::Result<v1::Authority> {
    let (mut shown, mut polls, mut reported) = (0, 0, String::new());
    loop {
        let answered = session.authority().get_authority(v1::GetAuthorityRequest {}).await;
        // After the request, so that the caller has the new CA before other operators are skipped.
        let warning = session.refresh_identity().await?;
        let news = match answered {
            Err(status) if ServerError::is_transient(&status) => {
                let _again = session.reconnect().await;
                "waiting for the cluster to respond".to_owned()
            }
            answered => {
                let authority = present(answer(answered)?.authority)?;
                let current = authority.rotation.as_ref().map(|rotation| rotation.step as usize);
                while shown < current.unwrap_or(authority.steps.len()) {
                    (shown, polls, reported) = (shown + 1, 0, String::new());
                    session.format.note(step_text(&authority, shown));
                }
                let Some(rotation) = &authority.rotation else { return Ok(authority) };
                if skips_operators && !rotation.waiting_for_operators.is_empty() {
                    answer(session.authority().skip_operators(v1::SkipOperatorsRequest {}).await)?;
                }
                let lines = awaited(rotation).map(|whom| format!("waiting for {whom}")).into_iter();
                Vec::from_iter(
                    lines.chain(hints(&authority).iter().chain(&warning).map(|note| note.lines(""))),
                )
                .join("\n")
            }
        };
        polls += 1;
        if polls > PATIENT_POLLS && news != reported {
            session.format.note(news.as_str());
            reported = news;
        }
        sleep(POLL).await;
    }
}

pub(super) async fn rejoin_host(session: &Session, ca: Option<Digest>) -> anyhow::Result<Exit> {
    let fingerprint = ca.map(|ca| ca.to_string()).unwrap_or_default();
    let rejoined = answer(session.authority().rejoin(v1::RejoinRequest { fingerprint }).await)?;
    session.format.print(&rejoined, |rejoined| {
        match (rejoined.renewed, rejoined.confirmed) {
            (false, true) => "this host is in its cluster; nothing to do",
            (true, true) => "this host has a new certificate, and is back in its cluster",
            (_, false) => "this host has a valid certificate, but no quorum responds yet",
        }
        .to_owned()
    })?;
    if !rejoined.confirmed {
        session
            .format
            .note(message!(""; hint: "start relupd on the other voters, and check `relupctl status`"));
    }
    Ok(if rejoined.confirmed { Exit::Done } else { Exit::InProgress })
}

pub(super) async fn rejoin_operator(
    mut remote: Remote,
    ca: Option<Digest>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    remote.renew(ca).await?;
    let name = &remote.identity.issued.profile.name;
    format.print(&serde_json::json!({ "operator": name }), |_| {
        format!("the identity of operator {name} is up to date")
    })?;
    Ok(Exit::Done)
}

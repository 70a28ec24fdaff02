//! The start of `relupctl cluster rotate-ca --now`: who stays, and which secrets have to be changed.

use crate::connection::{Session, Target, answer, present};
use crate::output::human;
use crate::prompt::confirm::confirmed;
use crate::view::authority::exposed_text;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};

#[derive(Debug, clap::Args)]
pub(super) struct KeepArgs {
    /// With --now, the nodes to keep, instead of asking for each
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "now")]
    keep_nodes: Vec<String>,
    /// With --keep-nodes, the operators to keep
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "keep_nodes")]
    keep_operators: Vec<String>,
}

/// A node or an operator. An intruder may have added it.
struct Member {
    name: String,
    /// What identifies it in the request.
    id: String,
    description: String,
    /// Why the user has no choice.
    must_go: Option<&'static str>,
}

pub(super) async fn replace(
    args: &KeepArgs,
    yes: bool,
    session: &Session,
) -> anyhow::Result<v1::ReplaceCaResponse> {
    ensure!(
        matches!(session.target(), Target::Socket(_)),
        "--now cannot rely on a certificate from the old CA";
        hint: "run it as root on a voter, without an identity or context"
    );
    let asks = args.keep_nodes.is_empty();
    ensure!(
        !asks || (!yes && io::stdin().is_terminal()),
        "--now must know whom to keep";
        hint: "run it in a terminal without --yes, or pass --keep-nodes and --keep-operators"
    );
    let (nodes, operators) = members(session).await?;
    for (given, all, kind) in
        [(&args.keep_nodes, &nodes, "node"), (&args.keep_operators, &operators, "operator")]
    {
        if let Some(unknown) = given.iter().find(|name| all.iter().all(|member| member.name != **name)) {
            bail!("{kind} {unknown:?} not found"; hint: "see `relupctl {kind} list`");
        }
    }
    let choose = |all: Vec<Member>, given: &[String]| {
        let mut kept = Vec::new();
        for Member { name, id, description, must_go } in all {
            if let Some(reason) = must_go {
                session.format.note(format!("remove {description}: {reason}"));
                continue;
            }
            let keeps =
                if asks { confirmed(&format!("Keep {description}? [y/N] "))? } else { given.contains(&name) };
            if !asks {
                session.format.note(format!("{} {description}", if keeps { "keep" } else { "remove" }));
            }
            kept.extend(keeps.then_some(id));
        }
        anyhow::Ok(kept)
    };
    let request = v1::ReplaceCaRequest {
        nodes: choose(nodes, &args.keep_nodes)?,
        operators: choose(operators, &args.keep_operators)?,
    };
    let (nodes, operators) =
        (human::count(request.nodes.len(), "node"), human::count(request.operators.len(), "operator"));
    let question = format!(
        "Keep {nodes} and {operators}, remove all others permanently, and stop trusting the old CA? [y/N] "
    );
    ensure!(yes || confirmed(&question)?, "cancelled; nothing was changed");
    let replaced = answer(session.authority().replace_ca(request).await)?;
    session.format.note(exposed_text(&replaced.exposed));
    Ok(replaced)
}

async fn members(session: &Session) -> anyhow::Result<(Vec<Member>, Vec<Member>)> {
    let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
    let cluster = present(status.cluster)?;
    // The daemon checks this too, but only after all the questions.
    ensure!(
        cluster.nodes.iter().any(|node| node.id == cluster.this_node && node.raft_role() == v1::RaftRole::Voter),
        "this host is not a voter";
        hint: "run the command on one. If you trust none, shut them down and run `relupctl cluster recover` first"
    );
    let node = |node: v1::Node| Member {
        description: format!(
            "node {} ({}, {}, {}, joined {})",
            node.name,
            node.address,
            human::label(node.raft_role()),
            human::label(node.liveness()),
            human::ago(node.joined_at.as_ref(), human::now())
        ),
        name: node.name,
        id: node.id,
        must_go: None,
    };
    let operator = |operator: v1::Operator| Member {
        description: format!(
            "operator {} ({}{}, added {})",
            operator.name,
            human::label(operator.role()),
            if operator.console { ", console" } else { "" },
            human::ago(operator.added_at.as_ref(), human::now())
        ),
        must_go: (!operator.key_recorded).then_some("its key is not on record, so it has to be added again"),
        name: operator.name,
        id: operator.serial,
    };
    let operators = answer(session.operators().list_operators(v1::ListOperatorsRequest {}).await)?.operators;
    Ok((cluster.nodes.into_iter().map(node).collect(), operators.into_iter().map(operator).collect()))
}

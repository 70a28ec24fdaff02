//! `relupctl operator invite` and `accept`. An invitation is an identity, and the logins that lead to its cluster.

use super::limits::{LimitArgs, rights};
use super::signing::{Holder, create};
use crate::connection::contexts::{self, Contexts, Update};
use crate::connection::{Remote, Session, Target, answer, shell_word};
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::files;
use crate::hosts::{team, tunnel};
use crate::identity::Identity;
use crate::identity::role::RoleArg;
use crate::output::human;
use crate::project::git::Git;
use crate::scope::Scope;
use crate::ssh::Host;
use relupd_core::{Message, bail, ensure, message};
use relupd_proto::api::v1;
use relupd_release::saved;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::io::Write as _;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct InviteArgs {
    /// Name of the operator: a letter, followed by a-z 0-9 . _ -
    name: String,
    /// Role of the operator
    #[arg(long, value_enum)]
    role: RoleArg,
    #[command(flatten)]
    limits: LimitArgs,
    /// File with the teammate's ssh public keys
    #[arg(long, value_name = "FILE")]
    ssh_key: PathBuf,
    /// Invitation to write; must not exist [default: ./NAME.invitation]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Not `Debug`, because it contains a private key.
#[derive(Serialize, Deserialize)]
struct Invitation {
    context: String,
    ssh: Vec<Host>,
    addresses: Vec<String>,
    identity: String,
}

pub(super) async fn invite(args: InviteArgs, session: &Session) -> anyhow::Result<Exit> {
    let InviteArgs { name, role, limits, ssh_key, out } = args;
    let Target::Remote(remote) = session.target() else {
        bail!("an invitation needs the ssh addresses of the hosts"; hint: "run this where you ran `relupctl setup`");
    };
    let keys = tunnel::read_keys(&ssh_key)?;
    let path = out.unwrap_or_else(|| format!("{name}.invitation").into());
    let mut file = files::NewFile::create(&path)?;
    let hosts = team::Hosts::log_in(remote, session.format).await?;
    let (identity, operator) = create(session, name.clone(), Holder::New(role, limits)).await?;
    let team::Admission { routes, missed, errors } = tokio::select! {
        admission = hosts.admit(&operator, &keys) => admission,
        _ = tokio::signal::ctrl_c() => team::Admission::default(),
    };
    for error in errors {
        session.format.note(error.context("warning"));
    }
    if routes.is_empty() {
        answer(session.operators().revoke_operator(v1::RevokeOperatorRequest { name }).await)?;
        bail!("the key was not installed, so nobody was invited");
    }
    let (ssh, addresses) = routes.into_iter().unzip();
    let context = remote.context.clone().unwrap_or_else(|| "default".to_owned());
    let invitation = Invitation { context, ssh, addresses, identity: identity.encode()? };
    file.content().write_all(toml::to_string(&invitation)?.as_bytes())?;
    file.finish()?;
    let result = json!({ "operator": operator, "file": path, "without_key": missed });
    session.format.print(&result, |_| {
        format!("operator {name} added as {}; invitation written to {}", rights(&operator), path.display())
    })?;
    Git::exclude(&path)?;
    if !missed.is_empty() {
        session.format.note(message!(
            "warning: the key does not work on {} yet", missed.join(", "); hint: "run `relupctl setup` later to copy it there"
        ));
    }
    if remote.ssh.iter().any(Host::is_behind_jump_host) {
        session
            .format
            .note("warning: you reach the hosts through a jump host, which your teammate must configure too");
    }
    // The command is for another machine, so it does not get this one's options.
    session.format.progress(&format!(
        "the file contains a private key, so send it privately; its recipient runs `relupctl operator accept {}`",
        shell_word(path.file_name().unwrap_or_default().display().to_string())
    ));
    Ok(Exit::Done)
}

pub(super) async fn accept(file: &Path, scope: &Scope) -> anyhow::Result<Exit> {
    let (invitation, identity) = read(&files::read_text(file)?).with_context(|| {
        message!("{} is not a complete invitation", file.display(); hint: "copy it again, or ask an admin for a new one")
    })?;
    let global = &scope.global;
    let name = match &global.target.env {
        Some(environment) => scope.project()?.context(environment)?,
        None => global.target.context.clone().unwrap_or(invitation.context),
    };
    ensure!(!name.trim().is_empty(), "the context's name is empty"; hint: "pass --context with a name");
    let contexts = Contexts::read()?;
    let is_same_operator = |known: Remote| {
        known.identity.is_of_same_cluster(&identity)
            && known.identity.issued.profile.name == identity.issued.profile.name
    };
    ensure!(
        !contexts.contains(&name) || contexts.remote(&name).is_ok_and(is_same_operator),
        "context {name} already exists";
        hint: "pass --context with a new name"
    );
    contexts::ensure_writable()?;
    let remote = Remote {
        identity,
        addresses: invitation.addresses,
        ssh: invitation.ssh,
        builder: None,
        context: None,
    };
    let session =
        Session::open(Target::Remote(Box::new(remote.clone())), global.output, false, global.timeout).await?;
    let caller = answer(session.operators().get_caller(v1::GetCallerRequest {}).await)?;
    let Remote { identity, addresses, ssh, .. } = &remote;
    let may_be_default = global.target.env.is_none();
    let is_saved = contexts.remote(&name).is_ok_and(|known| known.identity.has_key_of(identity));
    Update {
        name: &name,
        identity: (!is_saved).then_some(identity),
        addresses,
        ssh,
        builder: None,
        may_be_default,
    }
    .save()?;
    let role = human::label(caller.role());
    let operator = &identity.issued.profile.name;
    global.output.print(&json!({ "context": name, "operator": operator, "role": role }), |_| {
        format!(
            "saved context {name}, in which you are {operator} with the {role} role; now delete {}",
            file.display()
        )
    })?;
    Ok(Exit::Done)
}

/// A parser's error could quote the key.
fn read(text: &str) -> anyhow::Result<(Invitation, Identity)> {
    let invitation: Invitation = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let cause = saved::misleading(text).unwrap_or_else(|| format!("cannot parse it from line {line} on"));
        Message::from(cause)
    })?;
    let identity = Identity::decode("", &invitation.identity).ok().context("its identity is damaged")?;
    Ok((invitation, identity))
}

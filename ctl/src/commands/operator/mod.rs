//! `relupctl operator`.

mod invitation;
mod limits;
mod signing;

use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::files::MAX_TEXT_MIB;
use crate::identity::role::RoleArg;
use crate::identity::{self, Issued, VARIABLE};
use crate::output::{self, human};
use crate::scope::Scope;
use crate::view::operator::operators_table;
use clap::Subcommand;
use relupd_core::message;
use relupd_proto::api::v1;
use relupd_release::saved::read_at_most;
use signing::{Holder, create, sign};
use std::path::PathBuf;
use std::{fs, io};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Give a teammate access, with their ssh public key
    ///
    /// Adds an operator, lets the key log in to each host only to reach relupd, and writes an invitation for
    /// `relupctl operator accept`. You need to be an admin, and to have root on the hosts over ssh.
    #[command(
        after_long_help = "Example:\n  relupctl operator invite oncall --role operator --ssh-key oncall.pub"
    )]
    Invite(invitation::InviteArgs),
    /// Accept an invitation, and save it as a context
    ///
    /// The context gets the name that it has for the admin who invited you, unless you pass --context.
    #[command(after_long_help = "Example:\n  relupctl operator accept oncall.invitation")]
    Accept {
        /// File written by `relupctl operator invite`
        file: PathBuf,
    },
    #[command(flatten)]
    Daemon(DaemonCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum DaemonCommand {
    /// Add an operator and create an identity for remote access
    ///
    /// Creates a directory with a private key and a certificate that is valid for a year. Move the directory to the
    /// operator's machine and pass it with --identity. For CI, use --print. For a teammate who has no login on
    /// the hosts, use `relupctl operator invite`.
    ///
    /// With --app, the key can deploy and manage only those apps, and cannot see the others.
    #[command(
        after_long_help = "Example:\n  relupctl operator add oncall --role operator --out /root/oncall"
    )]
    Add {
        /// Name of the operator: a letter, followed by a-z 0-9 . _ -
        name: String,
        /// Role of the operator
        #[arg(long, value_enum)]
        role: RoleArg,
        #[command(flatten)]
        limits: limits::LimitArgs,
        #[command(flatten)]
        destination: Destination,
    },
    /// Replace an operator's identity with a new one
    ///
    /// Use this for an identity that cannot renew itself, such as CI's, or for one that has expired or leaked. The
    /// operator keeps their rights. The new identity is valid for a year, and the old one stops working at once.
    #[command(after_long_help = "Example:\n  relupctl operator renew ci --print")]
    Renew {
        /// Name of the operator
        name: String,
        #[command(flatten)]
        destination: Destination,
    },
    /// Add an operator for the certificate request on stdin; `relupctl setup` runs this on a host
    #[command(hide = true)]
    Sign {
        name: String,
        #[arg(long, value_enum, default_value = "admin")]
        role: RoleArg,
    },
    /// List operators and when their certificates expire
    ///
    /// A certificate is renewed when it is used in the last third of its life, unless its identity is read-only.
    #[command(after_long_help = "Example:\n  relupctl operator list")]
    List,
    /// Grant an operator a right that no role includes
    ///
    /// The console right lets an operator open consoles, and so do anything an app can do, including reading its
    /// secrets.
    #[command(after_long_help = "Example:\n  relupctl operator allow oncall console")]
    Allow(RightArgs),
    /// Withdraw a right from an operator
    ///
    /// Withdrawing the console right also closes the operator's open consoles.
    #[command(after_long_help = "Example:\n  relupctl operator deny oncall console")]
    Deny(RightArgs),
    /// Revoke an operator's certificate
    ///
    /// Use this when an operator leaves or loses their key. The certificate is rejected immediately, and its open
    /// connections are closed. If hosts trust the operator's key for relupd packages, also run
    /// `relupctl upgrade untrust NAME` on each of them as root. The next `relupctl setup` deletes an invited
    /// teammate's ssh key.
    #[command(after_long_help = "Example:\n  relupctl operator revoke oncall")]
    Revoke {
        /// Name of the operator
        name: String,
    },
}

// Where a new identity goes.
#[derive(Debug, clap::Args)]
pub(crate) struct Destination {
    /// Identity directory to create [default: ./NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print the identity as one line for RELUPCTL_IDENTITY_DATA, instead of creating a directory
    #[arg(long, conflicts_with = "out")]
    print: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RightArgs {
    /// Name of the operator
    name: String,
    /// Name of the right
    #[arg(value_parser = ["console"])]
    right: String,
}

pub(crate) async fn run(command: Command, scope: &Scope) -> anyhow::Result<Exit> {
    match command {
        Command::Invite(args) => invitation::invite(args, &scope.connect().await?).await,
        Command::Accept { file } => invitation::accept(&file, scope).await,
        Command::Daemon(command) => run_on_daemon(command, &scope.connect().await?).await,
    }
}

async fn run_on_daemon(command: DaemonCommand, session: &Session) -> anyhow::Result<Exit> {
    match command {
        DaemonCommand::Add { name, role, limits, destination } => {
            issue(session, name, Holder::New(role, limits), destination).await?
        }
        DaemonCommand::Renew { name, destination } => {
            issue(session, name, Holder::Existing, destination).await?;
            session.format.note("the old identity no longer works");
        }
        DaemonCommand::Sign { name, role } => {
            let request = read_at_most(io::stdin(), MAX_TEXT_MIB)?;
            let added = sign(session, name, Holder::New(role, limits::LimitArgs::default()), request).await?;
            output::line(&serde_json::to_string(&Issued::from(&added))?)?;
        }
        DaemonCommand::List => {
            let list = answer(session.operators().list_operators(v1::ListOperatorsRequest {}).await)?;
            session
                .format
                .print(&list.operators, |all| operators_table(all, human::now(), session.verbose))?;
        }
        DaemonCommand::Allow(args) => set_right(session, args, true).await?,
        DaemonCommand::Deny(args) => set_right(session, args, false).await?,
        DaemonCommand::Revoke { name } => {
            let request = v1::RevokeOperatorRequest { name: name.clone() };
            let revoked = answer(session.operators().revoke_operator(request).await)?;
            session.format.print(&revoked, |_| format!("operator {name} revoked"))?;
            // Only root decides what a host trusts, so the cluster cannot withdraw the key.
            session.format.note(message!(
                "hosts that trust this operator's key still install packages that it signs, as root";
                hint: "run `relupctl upgrade untrust {}` on each of them as root; `relupctl audit` lists \
                 the hosts that trust a key", name.replace('.', "-")
            ));
        }
    }
    Ok(Exit::Done)
}

async fn set_right(
    session: &Session,
    RightArgs { name, right }: RightArgs,
    console: bool,
) -> anyhow::Result<()> {
    let request = v1::SetConsoleRightRequest { name: name.clone(), console };
    let set = answer(session.operators().set_console_right(request).await)?;
    session.format.print(&set, |_| {
        format!("{right} right {} {name}", if console { "granted to" } else { "withdrawn from" })
    })
}

async fn issue(
    session: &Session,
    name: String,
    holder: Holder,
    destination: Destination,
) -> anyhow::Result<()> {
    if destination.print {
        let line = create(session, name, holder).await?.0.encode()?;
        session.format.print(&serde_json::json!({ "identity_data": line }), |_| line.clone())?;
        session.format.note(format!("this line contains a private key; store it as the secret {VARIABLE}"));
        return Ok(());
    }
    let verb = if matches!(holder, Holder::Existing) { "renewed" } else { "added" };
    let directory = destination.out.unwrap_or_else(|| PathBuf::from(&name));
    identity::create_directory(&directory)?;
    let written = create(session, name, holder)
        .await
        .and_then(|(identity, operator)| identity.write(&directory).map(|()| operator));
    if written.is_err() {
        // The directory is useless without a certificate, and its key has not been used.
        let _ = fs::remove_dir_all(&directory);
    }
    let operator = written?;
    session.format.print(&operator, |operator| {
        let role = limits::rights(operator);
        format!("operator {} {verb} as {role}; identity saved in {}", operator.name, directory.display())
    })?;
    session.format.note(format!(
        "the directory contains a private key, so keep it secret; try it with `relupctl --identity {} status`",
        directory.display()
    ));
    Ok(())
}

//! `relupctl cluster`.

mod planner;
mod upgrade;

use super::node::nodes_table;
use crate::connection::{Session, answer, present};
use crate::exit::{Exit, ServerError};
use crate::files;
use crate::human;
use crate::output::fields;
use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use jiff::Timestamp;
use relupd_proto::api::v1;
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Lines that are pasted together follow each other within this time.
const PASTED_WITHIN: Duration = Duration::from_millis(100);

/// The limit for a backup. The state of a thousand nodes takes 2 MB.
const MAX_BACKUP: usize = 64 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Begin a cluster on this host
    ///
    /// Run it once, on the first host. Every further host joins with a token.
    #[command(after_long_help = "Example:\n  relupctl cluster init")]
    Init,
    /// Make a token that lets one host join
    ///
    /// Run it on a host of the cluster, once for each host that is to join. Keep the token secret until it is used: whoever
    /// holds it can bring in a host.
    #[command(after_long_help = "Example:\n  relupctl cluster token --ttl 10m")]
    Token {
        /// How long the token is valid, at most 7 days
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
    /// Bring this host into a cluster
    ///
    /// Run it on the new host, with a token that `relupctl cluster token` has printed on another one.
    #[command(after_long_help = "Example:\n  relupctl cluster join TOKEN")]
    Join {
        /// The token; `-` reads it from stdin, which keeps it out of the process list
        token: String,
    },
    /// Tell this host the new address of another node
    ///
    /// Needed only after hosts have moved to networks that share no link, so that no known address answers any more. The
    /// address of one node is enough to find the others.
    #[command(after_long_help = "Example:\n  relupctl cluster find 10.1.0.8:7400")]
    Find {
        /// Address of any other node, with its port
        // As `address` clap would take it for the global option --address.
        #[arg(id = "node-address", value_name = "ADDRESS")]
        address: String,
    },
    /// Show the nodes, who leads, and which of them may be lost
    ///
    /// Use it to see whether the cluster can decide anything, and before you stop or remove a host.
    #[command(after_long_help = "Example:\n  relupctl cluster status")]
    Status {
        /// Show a digest of the state, too: hosts with the same last command must have the same digest
        #[arg(long)]
        digest: bool,
    },
    /// Go on with this host as the only voter, after the quorum is lost
    ///
    /// Use it only when most voters are gone for good. Choose the host with the highest index in `relupctl cluster status`,
    /// and name every node that never comes back: they are removed, and must not return.
    #[command(after_long_help = "Example:\n  relupctl cluster recover --lost web-2 --lost web-3")]
    Recover {
        /// Name or id of a node that never comes back; repeat it for each
        #[arg(long, value_name = "NODE")]
        lost: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Write this node and the cluster's state to a file
    ///
    /// Make a backup after each change of nodes, operators, apps or secrets, for the case that every host is lost. Keep the
    /// file secret: whoever reads it can act as the cluster. It does not hold the releases.
    #[command(after_long_help = "Example:\n  relupctl cluster backup relupd.backup")]
    Backup {
        /// The file to write; it must not exist yet
        file: PathBuf,
    },
    /// Begin the cluster again from a backup, after every host is lost
    ///
    /// Run it on a fresh host whose `node.name` is that of the node in the backup. Never do so while nodes of the cluster
    /// are alive: use `relupctl cluster recover` on one of them.
    #[command(after_long_help = "Example:\n  relupctl cluster restore relupd.backup")]
    Restore {
        /// The file that `relupctl cluster backup` has written
        file: PathBuf,
    },
    /// Upgrade relupd on every host, the leader last
    ///
    /// A host that is not well with the new relupd goes back to the previous one by itself, and the upgrade ends there. Apps
    /// run on. Run the same command again to go on after an interruption. The hosts have to trust your key first: see
    /// `relupctl upgrade`.
    #[command(after_long_help = "Example:\n  relupctl cluster upgrade relupd_0.2.0-1_amd64.deb --dry-run")]
    Upgrade(upgrade::UpgradeArgs),
    /// Use what is new in relupd; older versions cannot come back then
    ///
    /// Run it after relupd was upgraded on every host, once you are sure that you do not want the previous version back.
    #[command(after_long_help = "Example:\n  relupctl cluster raise-format")]
    RaiseFormat {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Remove a host from the cluster for good
    ///
    /// Use it for a host that is lost or no longer needed. Its certificates are revoked, and its id never comes back; the
    /// same machine can join again as a new node. Its apps run on there, and are no longer upgraded.
    #[command(after_long_help = "Example:\n  relupctl cluster remove web-2")]
    Remove {
        /// Name or id of the node
        node: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Remove it although too few voters remain to change anything
        #[arg(long)]
        force: bool,
    },
}

pub(crate) async fn run(command: Command, session: Session) -> anyhow::Result<Exit> {
    match command {
        Command::Upgrade(args) => return upgrade::run(args, session).await,
        Command::Init => init(&session).await?,
        Command::Token { ttl } => token(&session, ttl).await?,
        Command::Join { token } => join(&session, token).await?,
        Command::Find { address } => {
            let request = v1::FindNodeRequest { address: address.clone() };
            let found = answer(session.cluster().find_node(request).await)?;
            session.format.print(&found, |found| format!("found {} at {address}", found.name))?;
        }
        Command::Status { digest } => status(&session, digest).await?,
        Command::Recover { lost, yes } => recover(&session, lost, yes).await?,
        Command::Backup { file } => backup(&session, &file).await?,
        Command::Restore { file } => restore(&session, &file).await?,
        Command::RaiseFormat { yes } => raise_format(&session, yes).await?,
        Command::Remove { node, yes, force } => remove(&session, node, yes, force).await?,
    }
    Ok(Exit::Done)
}

async fn init(session: &Session) -> anyhow::Result<()> {
    let made = answer(session.cluster().init_cluster(v1::InitClusterRequest {}).await)?;
    session.format.print(&made, |made| {
        format!("cluster {} begins with this host as node {}", made.cluster_id, made.node_id)
    })?;
    session.format.hint(
        "for each further host, run `relupctl cluster token` here and `relupctl cluster join TOKEN` there",
    );
    Ok(())
}

async fn token(session: &Session, ttl: Duration) -> anyhow::Result<()> {
    let ttl = prost_types::Duration::try_from(ttl)?;
    let made = answer(session.cluster().create_token(v1::CreateTokenRequest { ttl: Some(ttl) }).await)?;
    // Nothing but the token on stdout: scripts pass it on.
    session.format.print(&made, |made| made.token.clone())?;
    let expires = human::ago(made.expires_at.as_ref(), human::now());
    session.format.hint(&format!("this token lets one host join; it expires {expires}"));
    Ok(())
}

async fn join(session: &Session, token: String) -> anyhow::Result<()> {
    let token = if token == "-" { read_token()? } else { token };
    let joined = answer(session.cluster().join_cluster(v1::JoinClusterRequest { token }).await)?;
    session.format.print(&joined, |joined| {
        format!("this host has joined cluster {} as node {}", joined.cluster_id, joined.node_id)
    })
}

async fn status(session: &Session, with_state_digest: bool) -> anyhow::Result<()> {
    let request = v1::GetStatusRequest { with_state_digest };
    let status = answer(session.cluster().get_status(request).await)?;
    let has_digest = status.cluster.as_ref().is_some_and(|cluster| !cluster.state_digest.is_empty());
    ensure!(
        has_digest || !with_state_digest,
        "this node gives no digest: it is in no cluster, or its relupd is older than this relupctl"
    );
    session
        .format
        .print(&present(status.cluster)?, |cluster| cluster_text(cluster, human::now(), session.verbose))
}

/// The daemon's code for what would leave too few voters.
const COSTS_QUORUM: &str = "costs-quorum";

/// Asks a person before too few voters remain to change anything. `call` gets whether to do it all the same.
pub(super) async fn unless_it_costs_quorum<T>(
    may_ask: bool,
    what: &str,
    call: impl AsyncFn(bool) -> Result<T, ServerError>,
) -> anyhow::Result<T> {
    match call(false).await {
        Err(error)
            if may_ask
                && error.has_code(COSTS_QUORUM)
                && confirmed(&format!("{error}.\n{what} all the same? [y/N] "))? =>
        {
            Ok(call(true).await?)
        }
        done => Ok(done?),
    }
}

async fn remove(session: &Session, node: String, yes: bool, force: bool) -> anyhow::Result<()> {
    if !yes && !confirmed(&format!("Remove node {node} for good? Its id never comes back. [y/N] "))? {
        bail!("nothing was removed");
    }
    let removed = unless_it_costs_quorum(!yes, &format!("Remove {node}"), async |agreed| {
        let request = v1::RemoveNodeRequest { node: node.clone(), force: force || agreed };
        answer(session.cluster().remove_node(request).await)
    })
    .await?;
    session.format.print(&removed, |removed| {
        format!("{} ({}) is removed, and its certificates are revoked", removed.name, removed.node_id)
    })
}

async fn recover(session: &Session, lost: Vec<String>, yes: bool) -> anyhow::Result<()> {
    let question =
        "Go on without the lost nodes? They must never come back, and what only they knew is lost. [y/N] ";
    if !yes && !confirmed(question)? {
        bail!("nothing was recovered");
    }
    let recovered = answer(session.cluster().recover_cluster(v1::RecoverClusterRequest { lost }).await)?;
    session.format.print(&recovered, |recovered| match recovered.removed.as_slice() {
        [] => "this node goes on as the only voter".to_owned(),
        removed => format!("this node goes on as the only voter, without {}", removed.join(", ")),
    })?;
    session.format.hint(DAEMON_RESTARTS);
    Ok(())
}

const DAEMON_RESTARTS: &str = "the daemon starts again for this; check with `relupctl cluster status`";

#[derive(Serialize)]
struct WrittenBackup<'a> {
    file: &'a Path,
    bytes: usize,
}

async fn backup(session: &Session, path: &Path) -> anyhow::Result<()> {
    // Made first, so that a path that cannot be written is reported before a secret is asked for.
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.with_context(|| format!("cannot make {}", path.display()))?;
    let written = async {
        let mut client = session.cluster().max_decoding_message_size(MAX_BACKUP);
        let answered = answer(client.backup_cluster(v1::BackupClusterRequest {}).await)?;
        file.write_all(&answered.backup)?;
        file.sync_all()?;
        anyhow::Ok(answered.backup.len())
    };
    match written.await {
        Ok(bytes) => {
            let written = WrittenBackup { file: path, bytes };
            session.format.print(&written, |written| {
                let size = human::size(written.bytes as u64);
                format!("backup written to {} ({size}). Keep it secret", written.file.display())
            })
        }
        Err(error) => {
            // Half a backup is none.
            std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
            Err(error)
        }
    }
}

/// The daemon accepts no larger message.
const MAX_BACKUP_MIB: u64 = 64;

async fn restore(session: &Session, path: &Path) -> anyhow::Result<()> {
    let backup = files::read(path, MAX_BACKUP_MIB)?;
    let restored = answer(session.cluster().restore_cluster(v1::RestoreClusterRequest { backup }).await)?;
    session.format.print(&restored, |restored| {
        format!("cluster {} begins again, with this host as its only node", restored.cluster_id)
    })?;
    session.format.hint(DAEMON_RESTARTS);
    Ok(())
}

async fn raise_format(session: &Session, yes: bool) -> anyhow::Result<()> {
    let question = "Raise the format? The previous relupd cannot come back after that. [y/N] ";
    if !yes && !confirmed(question)? {
        bail!("nothing was raised");
    }
    let raised = answer(session.cluster().raise_format(v1::RaiseFormatRequest {}).await)?;
    session.format.print(&raised, |raised| format!("the cluster now writes format {}", raised.format))
}

pub(super) fn cluster_text(cluster: &v1::ClusterStatus, now: Timestamp, verbose: bool) -> String {
    let notes: Vec<String> = cluster.notes.iter().map(|note| format!("note: {note}")).collect();
    if cluster.cluster_id.is_empty() {
        return notes.join("\n");
    }
    let name = |id: &str| {
        let node = cluster.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| human::or_dash(id), |node| node.name.clone())
    };
    let mut rows = vec![
        ("cluster", cluster.cluster_id.clone()),
        ("leader", format!("{} (term {})", name(&cluster.leader), cluster.term)),
        ("answered by", name(&cluster.this_node)),
        ("index", cluster.as_of_index.to_string()),
    ];
    if !cluster.state_digest.is_empty() {
        rows.push(("last command", cluster.last_command.clone()));
        rows.push(("state digest", human::digest(&cluster.state_digest, verbose)));
    }
    let mut parts = vec![fields(&rows)];
    if !notes.is_empty() {
        parts.push(notes.join("\n"));
    }
    parts.push(nodes_table(&cluster.nodes, now, verbose));
    parts.join("\n\n")
}

/// Reads a token from stdin. From a terminal it ends where no more lines are pasted, because mails and chats wrap tokens and
/// nobody types Ctrl-D after one.
fn read_token() -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        return files::read_stdin();
    }
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let mut token = lines.recv().unwrap_or_default();
    while let Ok(line) = lines.recv_timeout(PASTED_WITHIN) {
        token.push('\n');
        token.push_str(&line);
    }
    Ok(token)
}

/// Asks on the terminal.
pub(super) fn confirmed(question: &str) -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() {
        bail!("cannot ask for confirmation: stdin is not a terminal. Pass --yes to proceed");
    }
    eprint!("{question}");
    io::stderr().flush()?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(matches!(line.trim(), "y" | "Y" | "yes"))
}

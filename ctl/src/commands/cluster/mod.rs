//! `relupctl cluster`.

mod ca;
mod compromise;
mod upgrade;

use crate::connection::{Session, Target, answer, present};
use crate::error::Context as _;
use crate::error::exit::{Exit, ServerError};
use crate::error::suggestions::{self, elsewhere, here};
use crate::files;
use crate::hosts::backup_decrypt::PrivateKey;
use crate::hosts::backup_encrypt::{CHOOSE_KEY, NewBackup, PublicKeys};
use crate::hosts::{backup_file, kept_operators};
use crate::output::{human, with_hints};
use crate::project::git::Git;
use crate::prompt::confirm::confirmed;
use crate::scope::{Scope, time_limit};
use crate::view::cluster::cluster_text;
use clap::Subcommand;
use relupd_core::duration;
use relupd_core::ids::Digest;
use relupd_core::{ensure, message};
use relupd_proto::api::v1;
use relupd_release::saved::read_at_most;
use serde::Serialize;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Lines of the same paste arrive within this interval.
const PASTED_WITHIN: Duration = Duration::from_millis(100);

/// The size limit for a backup, which is the daemon's message size limit. The state of a thousand nodes takes 2 MB.
const MAX_BACKUP_MIB: u64 = 64;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster on this host
    ///
    /// Run this once, on the first host. All other hosts join with a token.
    #[command(after_long_help = "Example:\n  relupctl cluster init")]
    Init,
    /// Create a single-use token for joining the cluster
    ///
    /// Run this on any node, once for each new host. Keep the token secret until it is used: anyone who has it can add
    /// a host to the cluster.
    #[command(after_long_help = "Example:\n  relupctl cluster token --ttl 10m")]
    Token {
        /// How long the token is valid, at most 7 days
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
        ttl: Duration,
    },
    /// Join this host to a cluster
    ///
    /// Run this on the new host, with a token from `relupctl cluster token` on an existing node.
    #[command(after_long_help = "Example:\n  relupctl cluster join TOKEN")]
    Join {
        /// Join token; `-` reads it from stdin, which keeps it out of the process list
        token: String,
    },
    /// Give this host the new address of another node
    ///
    /// Only needed if hosts have moved to separate networks and none of their known addresses is reachable. One node's
    /// address is enough to discover the others.
    #[command(after_long_help = "Example:\n  relupctl cluster find 10.1.0.8:7400")]
    Find {
        /// Address of any other node, including the port
        // With the id `address`, clap would confuse it with the global --address option.
        #[arg(id = "node-address", value_name = "ADDRESS")]
        address: String,
    },
    /// Show the nodes, the leader and the cluster's fault tolerance
    ///
    /// Use this to check that the cluster has a quorum, and before you stop or remove a host.
    #[command(after_long_help = "Example:\n  relupctl cluster status")]
    Status {
        /// Also show a digest of the state; nodes with the same last command must have the same digest
        #[arg(long)]
        digest: bool,
    },
    /// Recover from a lost quorum with this host as the only voter
    ///
    /// Use this only if a majority of the voters is permanently lost. Run it on the host with the highest index in
    /// `relupctl cluster status`, and list every lost node. Those nodes are removed and must never come back.
    #[command(after_long_help = "Example:\n  relupctl cluster recover --lost web-2 --lost web-3")]
    Recover {
        /// Name or ID of a permanently lost node; repeat for each one
        #[arg(long, value_name = "NODE")]
        lost: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Back up this node and the cluster state to a file
    ///
    /// A backup lets you restore the cluster if every host is lost. Take one after each change to nodes, operators,
    /// apps or secrets. Anyone who can read it can impersonate the cluster, so it is encrypted. On your own
    /// machine, this logs in to a host as root and includes its releases; restore that with `relupctl setup --restore FILE HOST`.
    /// On a host, it does not include releases, and needs --encrypt-to.
    #[command(
        after_long_help = "Example:\n  relupctl cluster backup relupd.backup --encrypt-to ~/.ssh/relupd-backup.pub"
    )]
    Backup {
        /// File to write; must not exist
        file: PathBuf,
        /// Encrypt the backup to the public ssh or age keys in this file; can be repeated [default: the ssh key of your login]
        #[arg(long, value_name = "KEY_FILE")]
        encrypt_to: Vec<PathBuf>,
        /// Write the backup in the clear, with the CA's key and all secrets
        #[arg(long, conflicts_with = "encrypt_to")]
        unencrypted: bool,
    },
    /// Restore the cluster from a backup after losing every host
    ///
    /// Run this on a fresh host whose `node.name` matches the node in the backup. Never restore while any node of the
    /// cluster is still alive; run `relupctl cluster recover` on that node instead.
    #[command(
        after_long_help = "Example:\n  relupctl cluster restore relupd.backup --decrypt-with ~/.ssh/relupd-backup"
    )]
    Restore {
        /// File written by `relupctl cluster backup`
        file: PathBuf,
        /// Private ssh or age key that decrypts the file
        #[arg(long, value_name = "KEY_FILE")]
        decrypt_with: Option<PathBuf>,
        /// The backup's operators to keep, or all or none, instead of asking for each; the others are revoked
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        keep_operators: Vec<String>,
    },
    /// Upgrade relupd on every host, leader last
    ///
    /// If a host is unhealthy with the new relupd, it rolls back automatically and the upgrade stops. Apps keep running
    /// throughout. To resume an interrupted upgrade, run the same command again. The hosts must trust your signing key;
    /// see `relupctl upgrade`.
    #[command(after_long_help = "Example:\n  relupctl cluster upgrade relupd_0.2.0-1_amd64.deb --dry-run")]
    Upgrade(upgrade::UpgradeArgs),
    /// Finalize a relupd upgrade; you cannot downgrade afterwards
    ///
    /// Enables the features that need the new state format. Run this once relupd is upgraded on every host and you are
    /// sure that you will not need the previous version.
    #[command(after_long_help = "Example:\n  relupctl cluster raise-format")]
    RaiseFormat {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Show the CA's fingerprint, and the progress of its rotation
    ///
    /// Give the fingerprint to hosts and operators that have missed a replacement of the CA.
    #[command(after_long_help = "Example:\n  relupctl cluster ca")]
    Ca,
    /// Replace the cluster's CA and every node's keys
    ///
    /// The old CA stays trusted until every node and operator uses the new one, so nothing is interrupted. If a
    /// rotation is running, this follows it. After a compromise, use --now.
    #[command(
        after_long_help = "Examples:\n  relupctl cluster rotate-ca\n  relupctl cluster rotate-ca --now"
    )]
    RotateCa(ca::RotateArgs),
    /// Get a new certificate for this host or your identity
    ///
    /// Use this on a host that was off until its certificate expired, or with --ca if you or the host have missed a
    /// replacement of the CA. The node keeps its identity and data.
    #[command(after_long_help = "Example:\n  relupctl cluster rejoin")]
    Rejoin {
        /// Trust only the CA with this fingerprint, from `relupctl cluster ca`
        #[arg(long, value_name = "FINGERPRINT", value_parser = ca::fingerprint)]
        ca: Option<Digest>,
    },
}

pub(crate) async fn run(command: Command, scope: &Scope) -> anyhow::Result<Exit> {
    // An identity cannot connect before it has the new CA.
    if let Command::Rejoin { ca } = command
        && let Target::Remote(remote) = scope.target().await?
    {
        return ca::rejoin_operator(*remote, ca, scope.global.output).await;
    }
    // A wrong key is reported before ssh or sudo ask for anything.
    let keys = match &command {
        Command::Backup { encrypt_to, .. } => PublicKeys::read(encrypt_to)?,
        _ => PublicKeys::default(),
    };
    if let Command::Backup { file, unencrypted, .. } = &command
        && let Target::Remote(remote) = scope.target().await?
        && !remote.ssh.is_empty()
    {
        return crate::hosts::backup::take(&remote, file, keys, *unencrypted, scope.global.output).await;
    }
    if let Command::Backup { encrypt_to, unencrypted: false, .. } = &command {
        ensure!(
            !encrypt_to.is_empty(),
            "no backup was taken: without an ssh login, there is no key to encrypt it to";
            hint: "{CHOOSE_KEY}"
        );
    }
    let session = match command {
        Command::Upgrade(_) | Command::Backup { .. } | Command::Status { .. } => {
            scope.connect_to_any_version().await?
        }
        _ => scope.connect().await?,
    };
    match command {
        Command::Ca => ca::show(&session).await?,
        Command::RotateCa(args) => return ca::rotate(args, session).await,
        Command::Rejoin { ca } => return ca::rejoin_host(&session, ca).await,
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
        Command::Backup { file, .. } => backup(&session, &file, keys).await?,
        Command::Restore { file, decrypt_with, keep_operators } => {
            restore(&session, &file, decrypt_with.as_deref(), &keep_operators).await?
        }
        Command::RaiseFormat { yes } => raise_format(&session, yes).await?,
    }
    Ok(Exit::Done)
}

/// Like [`answer`], for a request that makes this host a member of a cluster.
fn answer_to_joining<T>(response: Result<tonic::Response<T>, tonic::Status>) -> Result<T, ServerError> {
    answer(response).inspect_err(|error| suggestions::mark_failure_to_join(&error.message))
}

async fn init(session: &Session) -> anyhow::Result<()> {
    let created = answer_to_joining(session.cluster().init_cluster(v1::InitClusterRequest {}).await)?;
    session.format.print(&created, |created| {
        format!("created cluster {} with this host as node {}", created.cluster_id, created.node_id)
    })?;
    let token = here("run `relupctl cluster token` here");
    let join = elsewhere("`relupctl cluster join TOKEN` on it");
    session.format.note(format!("to add a host, {token}, then {join}"));
    Ok(())
}

async fn token(session: &Session, ttl: Duration) -> anyhow::Result<()> {
    let ttl = prost_types::Duration::try_from(ttl)?;
    let created = answer(session.cluster().create_token(v1::CreateTokenRequest { ttl: Some(ttl) }).await)?;
    // Print only the token on stdout, so that scripts can capture it.
    session.format.print(&created, |created| created.token.clone())?;
    let expires = human::ago(created.expires_at.as_ref(), human::now());
    session.format.note(format!("this token is valid for one host and expires {expires}"));
    Ok(())
}

async fn join(session: &Session, token: String) -> anyhow::Result<()> {
    let token = if token == "-" { read_token()? } else { token };
    let joined = answer_to_joining(session.cluster().join_cluster(v1::JoinClusterRequest { token }).await)?;
    session.format.print(&joined, |joined| {
        format!("this host joined cluster {} as node {}", joined.cluster_id, joined.node_id)
    })
}

async fn status(session: &Session, with_state_digest: bool) -> anyhow::Result<()> {
    let request = v1::GetStatusRequest { with_state_digest, with_traffic: false };
    let status = answer(session.cluster().get_status(request).await)?;
    let has_digest = status.cluster.as_ref().is_some_and(|cluster| !cluster.state_digest.is_empty());
    ensure!(has_digest || !with_state_digest, "the node returned no digest: it is not in a cluster");
    let cluster = present(status.cluster)?;
    session.format.print(&cluster, |cluster| cluster_text(cluster, human::now(), session.verbose))
}

async fn recover(session: &Session, lost: Vec<String>, yes: bool) -> anyhow::Result<()> {
    let without = if lost.is_empty() { String::new() } else { format!(", and remove {}", lost.join(", ")) };
    let question = format!(
        "Make this node the only voter{without}? Lost nodes must never return, and data only they had is lost. [y/N] "
    );
    ensure!(yes || confirmed(&question)?, "cancelled; nothing was changed");
    let recovered = answer(session.cluster().recover_cluster(v1::RecoverClusterRequest { lost }).await)?;
    session.format.print(&recovered, |recovered| match recovered.removed.as_slice() {
        [] => "this node is now the only voter".to_owned(),
        removed => format!("this node is now the only voter; removed {}", removed.join(", ")),
    })?;
    session.format.note(DAEMON_RESTARTS);
    Ok(())
}

const DAEMON_RESTARTS: &str = "the daemon is restarting; check it with `relupctl cluster status`";

#[derive(Serialize)]
struct WrittenBackup<'a> {
    file: &'a Path,
    bytes: u64,
    encrypted: bool,
}

async fn backup(session: &Session, path: &Path, keys: PublicKeys) -> anyhow::Result<()> {
    // Create the file first, so that an unwritable path fails before any secrets are fetched.
    let mut file = NewBackup::create(path, keys)?;
    let mut client = session.cluster().max_decoding_message_size((MAX_BACKUP_MIB << 20) as usize);
    let answered = time_limit::call(session, client.backup_cluster(v1::BackupClusterRequest {})).await?;
    let mut writer = file.writer()?;
    let written = writer.write_all(&answered.backup).and_then(|()| writer.finish());
    written.with_context(|| format!("cannot write {}", path.display()))?;
    let stored = read_at_most(file.reader()?, MAX_BACKUP_MIB).context("cannot read the backup back")?;
    ensure!(stored == answered.backup, "the backup changed while it was written"; hint: "use another disk");
    let encrypted = file.is_encrypted();
    let protection = file.protection();
    let bytes = file.finish()?;
    Git::exclude(path)?;
    session.format.print(&WrittenBackup { file: path, bytes, encrypted }, |_| {
        format!("backup written to {} ({}); {protection}", path.display(), human::size(bytes))
    })
}

async fn restore(session: &Session, path: &Path, key: Option<&Path>, kept: &[String]) -> anyhow::Result<()> {
    const GZIP: [u8; 2] = [0x1f, 0x8b];
    let mut backup = files::read(path, MAX_BACKUP_MIB)?;
    let key = PrivateKey::for_backup(path, &backup, key, session.format).await?;
    if let Some(key) = key {
        let name = path.display();
        let decrypted = key.decrypt(backup.as_slice()).with_context(|| format!("cannot decrypt {name}"))?;
        let clear = read_at_most(decrypted, MAX_BACKUP_MIB);
        backup = clear.with_context(|| message!("cannot decrypt {name}"; hint: "use another copy"))?;
    }
    ensure!(
        !backup.starts_with(&GZIP),
        "{} is the backup of a whole server", path.display();
        hint: "{}", elsewhere("run `relupctl setup --restore FILE HOST` on your own machine")
    );
    let mut operators = None;
    // The daemon explains a backup that cannot be read.
    if let Ok(state) = backup_file::state_in(&backup) {
        let names = kept_operators::choose(&state, kept, io::stdin().is_terminal(), session.format).await?;
        operators = Some(v1::KeptOperators { names });
    }
    let request = v1::RestoreClusterRequest { backup, operators };
    let call = async { anyhow::Ok(answer_to_joining(session.cluster().restore_cluster(request).await)?) };
    let restored = time_limit::within(session.timeout.unwrap_or(time_limit::DEFAULT), call).await?;
    session.format.print(&restored, |restored| {
        format!("restored cluster {} with this host as its only node", restored.cluster_id)
    })?;
    session.format.note(DAEMON_RESTARTS);
    session.format.note(
        "the backup has no releases: in each app's project, run `relupctl setup HOST` with the new hosts, then `relupctl deploy`",
    );
    Ok(())
}

async fn raise_format(session: &Session, yes: bool) -> anyhow::Result<()> {
    let question = "Raise the format? You cannot downgrade relupd afterwards. [y/N] ";
    ensure!(yes || confirmed(question)?, "cancelled; the format is unchanged");
    let raised = answer(session.cluster().raise_format(v1::RaiseFormatRequest {}).await)?;
    session.format.print(&raised, |raised| {
        let mut lines = vec![format!("the cluster now uses format {}", raised.format)];
        lines.extend(raised.notes.iter().map(|note| format!("note: {}", with_hints(note))));
        lines.join("\n")
    })
}

/// Reads a token from stdin. On a terminal, reads until the paste ends: email and chat clients wrap long tokens, and
/// users do not expect to press Ctrl-D.
fn read_token() -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        return files::read_stdin();
    }
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    // If nothing can be read, the token is empty, and is refused as invalid.
    let mut token = lines.recv().unwrap_or_default();
    while let Ok(line) = lines.recv_timeout(PASTED_WITHIN) {
        token.push('\n');
        token.push_str(&line);
    }
    Ok(token)
}

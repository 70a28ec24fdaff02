//! `relupctl app dumps`.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::output::human;
use crate::output::progress::Lines;
use crate::project::git::Git;
use crate::view::crashes::dumps_text;
use clap::Args;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the app
    app: String,
    /// Show only the dumps on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Download this dump; requires the admin role
    #[arg(long, value_name = "DUMP")]
    pub(super) fetch: Option<String>,
    /// File to write the dump to; must not exist [default: APP-NODE-DUMP.dump]
    #[arg(long, value_name = "FILE", requires = "fetch")]
    to: Option<PathBuf>,
}

pub(super) async fn run(arguments: Arguments, session: &Session) -> anyhow::Result<()> {
    let Arguments { app, node, fetch, to } = arguments;
    let request = v1::ListDumpsRequest { app: app.clone(), node: node.unwrap_or_default() };
    let list = answer(session.apps().list_dumps(request).await)?;
    session.format.note_unanswered(&list.unanswered);
    let Some(name) = fetch else { return session.format.print(&list, |list| dumps_text(&app, list)) };
    let dump = match list.dumps.iter().filter(|dump| dump.name == name).collect::<Vec<_>>()[..] {
        [dump] => dump,
        [] => bail!("dump {name:?} not found"; hint: "list the dumps with `relupctl app dumps {app}`"),
        _ => bail!("several nodes have a dump named {name}"; hint: "choose one with --node"),
    };
    let to = to.unwrap_or_else(|| format!("{app}-{}-{name}.dump", dump.node_name).replace('/', "_").into());
    ensure!(!to.exists(), "{} already exists", to.display(); hint: "choose another file with --to");
    download(&session.for_transfer(dump.size), app, dump, &to).await?;
    session.format.print(dump, |dump| format!("wrote {} ({})", to.display(), human::size(dump.size)))
}

/// The file only appears once it is complete, and is readable only by its owner.
async fn download(session: &Session, app: String, dump: &v1::Dump, to: &Path) -> anyhow::Result<()> {
    let unwritten = || format!("cannot write {}", to.display());
    let mut file =
        NamedTempFile::new_in(std::path::absolute(to)?.with_file_name("")).with_context(unwritten)?;
    let mut request =
        v1::ReadDumpRequest { app, node: dump.node_name.clone(), name: dump.name.clone(), from: 0 };
    let mut progress = Lines::new("received", Some(dump.size));
    loop {
        let part = answer(session.apps().read_dump(request.clone()).await)?.data;
        if part.is_empty() {
            file.persist_noclobber(to).with_context(unwritten)?;
            return Git::exclude(to);
        }
        file.write_all(&part).with_context(unwritten)?;
        request.from += part.len() as u64;
        if let Some(line) = progress.advance_to(request.from) {
            session.format.progress(&line);
        }
    }
}

//! `relupctl domains`.

use crate::connection::{Session, answer};
use crate::output::human;
use crate::view::domain::domains_text;
use clap::Args;
use relupd_core::Message;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct DomainsArgs {
    /// Name of the app [default: all]
    app: Option<String>,
    /// First ask the apps for their lists, and have the waiting names checked again
    #[arg(long)]
    refresh: bool,
    /// Stop serving this listed name now, instead of a day after it left the list; can be repeated
    #[arg(long, value_name = "NAME")]
    drop: Vec<String>,
    /// Stop serving all names that have left their lists
    #[arg(long)]
    drop_absent: bool,
}

impl DomainsArgs {
    pub(crate) const fn only_reads(&self) -> bool {
        !self.refresh && !self.drop_absent && self.drop.is_empty()
    }
}

pub(crate) async fn run(args: DomainsArgs, session: &Session) -> anyhow::Result<()> {
    let DomainsArgs { app, refresh, drop: names, drop_absent: absent } = args;
    let app = app.unwrap_or_default();
    if absent || !names.is_empty() {
        let dropped =
            answer(session.apps().drop_domains(v1::DropDomainsRequest { app, names, absent }).await)?;
        return session
            .format
            .print(&dropped, |dropped| format!("dropped {}", human::count(dropped.names.len(), "domain")));
    }
    let listed = answer(session.apps().list_domains(v1::ListDomainsRequest { app, refresh }).await)?;
    session.format.print(&listed.domains, |domains| domains_text(domains, human::now()))?;
    let mut failures = Vec::from_iter(listed.failures.iter().map(|failure| Message::from_line(failure)));
    let error = if refresh { failures.pop() } else { None };
    for note in failures.into_iter().chain(listed.notes.iter().map(|note| Message::from_line(note))) {
        session.format.note(note.context("warning"));
    }
    error.map_or(Ok(()), |error| Err(error.into()))
}

//! `relupctl app secret import`.

use super::set::{SetSecret, set_secret, warn_of_reference};
use crate::connection::Session;
use crate::error::Context as _;
use crate::files::dotenv::{self, Variable};
use crate::files::{self, reference};
use crate::project::git::Git;
use relupd_core::ensure;
use relupd_core::spec::check_secret;
use std::path::Path;

/// Returns the secrets that it has set.
pub(super) async fn run(session: &Session, app: &str, file: &Path) -> anyhow::Result<Vec<SetSecret>> {
    let text = if file == Path::new("-") { files::read_stdin()? } else { files::read_text(file)? };
    let invalid = || format!("no secret was set from {}", file.display());
    let (empty, variables): (Vec<_>, Vec<_>) =
        dotenv::parse(&text).with_context(invalid)?.into_iter().partition(|(_, one)| one.value.is_empty());
    ensure!(!variables.is_empty(), "{}: it has no values", invalid());
    refuse_references(app, &variables).with_context(invalid)?;
    for (name, Variable { value, line, .. }) in &variables {
        check_secret(name, value.as_bytes())
            .with_context(|| format!("line {line}: {name}"))
            .with_context(invalid)?;
    }
    let mut all = Vec::new();
    for (name, Variable { value, written, line }) in variables {
        if reference::differs_in_shell(&written) {
            session.format.note(format!(
                "note: a shell would read {name} on line {line} differently; nothing in it is expanded or run"
            ));
        } else if !written.starts_with('\'') {
            warn_of_reference(session, &name, &value);
        }
        let set = set_secret(session, app, &name, value.into()).await;
        all.push(set.with_context(|| format!("cannot set {name}, after {} others", all.len()))?);
    }
    session.format.print(&all, |all| all.iter().map(|set| set.text(app)).collect())?;
    empty.iter().for_each(|(name, _)| session.format.note(format!("skipped {name}, which is empty")));
    if file != Path::new("-") {
        Git::warn_unless_ignored(file, session.format);
    }
    Ok(all)
}

/// Such files hold no secrets, so teams commit them. The app would run with a key that anybody can read.
fn refuse_references(app: &str, variables: &[(String, Variable)]) -> anyhow::Result<()> {
    let mut found = Vec::from_iter(variables.iter().filter_map(|(name, Variable { written, line, .. })| {
        Some((line, format!("line {line}: {name} is {}", reference::stands_for(written)?)))
    }));
    found.sort();
    ensure!(
        found.is_empty(),
        "{}", Vec::from_iter(found.iter().map(|(_, text)| text.as_str())).join("; ");
        hint: "pipe the real values in, as in `op inject -i FILE | relupctl app secret import {app} -`, or \
         one at a time, as in `COMMAND | relupctl app secret set {app} NAME`; if this text is the secret \
         itself, put it in single quotes"
    );
    Ok(())
}

//! Drafts the tasks that migrate an app's databases.

use super::draft::{Draft, string};
use crate::project::inspect::facts::Facts;
use std::collections::BTreeSet;

/// Calls the functions that `mix phx.gen.release` writes, and does the same for each other application with a repo.
pub(super) fn add(draft: &mut Draft, facts: &Facts) {
    if migration_at_start(draft, facts) {
        return;
    }
    let modules = facts.find("release.ex", r"(?s)defmodule ([\w.]+) do.*?\bdef migrate\b");
    let covered = facts.find("release.ex", r"@app :(\w+)");
    let configured = facts.find(".exs", r"config :(\w+),\s*(?:(?:\w+: [\w.]+,\s*)*ecto_repos:|:ecto_repos,)");
    let mut others = BTreeSet::from_iter(configured.iter().copied());
    // A module that names no application is taken to migrate them all.
    let is_covered = |app: &str| covered.contains(&app) || covered.len() < modules.len();
    others.retain(|app| facts.applications.iter().any(|own| own == app) && !is_covered(app));

    let mut code = Vec::from_iter(modules.iter().map(|module| format!("{module}.migrate()")));
    let has_migrations = facts.uses_any(&["ecto_sql", "ecto_sqlite3"]);
    if has_migrations && !others.is_empty() {
        code.push(migrate(&others));
    }
    let run = |code: &str| format!("run = [\"bin/{}\", \"eval\", \"{code}\"]", facts.release);
    let line = match facts.applications.first() {
        _ if !code.is_empty() => run(&code.join("; ")),
        Some(app) if has_migrations && configured.is_empty() => {
            draft.guess(&run(&migrate(&[app.as_str()].into())), "the application that has ecto_repos")
        }
        Some(_) | None => return,
    };
    draft.section("[[task]]", &["name = \"migrate\"".to_owned(), line]);
    draft.note("each deploy of a new release runs the migrations first; it does not create the database");
}

fn migrate(applications: &BTreeSet<&str>) -> String {
    let of_one = |app: &&str| {
        format!(
            "Application.load(:{app}); for repo <- Application.fetch_env!(:{app}, :ecto_repos), \
             do: {{:ok, _, _}} = Ecto.Migrator.with_repo(repo, &Ecto.Migrator.run(&1, :up, all: true))"
        )
    };
    format!(
        "Application.ensure_all_started(:ssl); {}",
        Vec::from_iter(applications.iter().map(of_one)).join("; ")
    )
}

/// Proposes a task in place of the code that the start script evaluates. Returns whether that is the migration.
fn migration_at_start(draft: &mut Draft, facts: &Facts) -> bool {
    let call = r#"(?:bin/\S+|\$0"?) +eval +(?:'([^'\n]+)'|"([^"$\\\n]+)")"#;
    let Some(place) = facts.locate(&["env.sh.eex"], call) else { return false };
    let run = format!("run = [\"bin/{}\", \"eval\", {}]", facts.release, string(place.text));
    let migrates = place.text.to_lowercase().contains("migrat");
    let name = if migrates { "migrate" } else { "prepare" };
    draft.section("[[task]]", &[format!("name = \"{name}\""), run]);
    draft.note(format!(
        "{place} evaluates code at each start, so deploys restart the app. The spec now runs it as a task; remove the call there"
    ));
    migrates
}

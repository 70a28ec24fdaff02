//! `relupctl context`.

use crate::connection::contexts::{self, Contexts};
use crate::error::exit::Exit;
use crate::output::table;
use crate::scope::Scope;
use serde::Serialize;

#[derive(Serialize)]
struct Overview<'c> {
    /// The context that a command in this directory uses, with the same options.
    current: Option<String>,
    /// Why it is that one, or why there is none.
    #[serde(skip)]
    reason: &'static str,
    default: Option<&'c str>,
    contexts: Vec<&'c str>,
}

pub(crate) fn run(new_default: Option<&str>, scope: &Scope) -> anyhow::Result<Exit> {
    if let Some(name) = new_default {
        Contexts::read()?.require(name)?;
        contexts::set_default(name)?;
    }
    let contexts = Contexts::read()?;
    let (current, reason) = current(scope, &contexts)?;
    let overview = Overview { current, reason, default: contexts.default_name(), contexts: contexts.names() };
    scope.global.output.print(&overview, text)?;
    Ok(Exit::Done)
}

fn current(scope: &Scope, contexts: &Contexts) -> anyhow::Result<(Option<String>, &'static str)> {
    let target = &scope.global.target;
    let of_spec =
        scope.spec_context()?.filter(|name| contexts.contains(name) || !target.overrides_contexts());
    Ok(if of_spec.is_some() {
        (of_spec, "the spec names it")
    } else if target.context.is_some() {
        (target.context.clone(), "--context or RELUPCTL_CONTEXT names it")
    } else if target.local || target.overrides_contexts() {
        (None, "an option or a variable selects the cluster")
    } else if let Some(name) = contexts.default_name().filter(|name| contexts.contains(name)) {
        (Some(name.to_owned()), "it is the default")
    } else if contexts.default_name().is_some() {
        (None, "the default does not exist; select one with `relupctl context NAME`")
    } else {
        (None, "there is no default; select one with `relupctl context NAME`")
    })
}

fn text(Overview { current, reason, default, contexts }: &Overview<'_>) -> String {
    if contexts.is_empty() {
        return "no contexts yet; `relupctl setup HOST` creates one".to_owned();
    }
    let mut table = table(&["context", "default"]);
    for name in contexts {
        table.add_row([(*name).to_owned(), if *default == Some(name) { "yes" } else { "" }.to_owned()]);
    }
    let current = current.as_ref().map_or("no context".to_owned(), |name| format!("context {name}"));
    format!("commands here use {current}, because {reason}\n\n{}", table.text())
}

//! `relupctl init`: writes a spec for the project in the current directory.

mod build;
mod distribution;
mod draft;
mod erlang_mk;
mod facts;
mod gleam;
mod mix;
mod rebar3;
mod relx;
mod serving;
mod spec;
mod storage;
mod web;

use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::output::OutputFormat;
use crate::project::SPEC_FILE;
use crate::project::tool::Tool;
use clap::Args;
use facts::Facts;
use relupd_core::ids::ReleaseName;
use relupd_core::{ensure, message};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Release to deploy, if the project has several
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// Build tool to use, if the project has files for several
    #[arg(long)]
    tool: Option<Tool>,
}

pub(crate) fn run(args: &InitArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let (_, directory) = Tool::around(&std::env::current_dir()?).context(
        message!("no project found"; hint: "run this in a mix, rebar3, erlang.mk or Gleam project; for \
            any other, write {SPEC_FILE} yourself, with `name`, and `command` and `archive` in [build]"),
    )?;
    let path = directory.join(SPEC_FILE);
    ensure!(!path.exists(), "{} already exists", path.display(); hint: "edit it, or delete it to start again");
    let facts = inspect(&directory, args)?;
    facts
        .release
        .parse::<ReleaseName>()
        .context(message!("cannot deploy this release"; hint: "rename it"))?;
    let mut draft = spec::draft(&facts);
    build::add(&mut draft, &facts, &directory, args.tool.is_some());
    let written = File::create_new(&path).and_then(|mut file| file.write_all(draft.spec.as_bytes()));
    written.with_context(|| format!("cannot write {}", path.display()))?;
    format.print(&draft, |draft| {
        let list = |title: &str, items: &[String]| {
            let items: String = items
                .iter()
                .map(|item| format!("\n- {}", item.replace('\n', "\n  ").replace("\n  \n", "\n\n")))
                .collect();
            if items.is_empty() { items } else { format!("\n\n{title}{items}") }
        };
        let wrote = format!(
            "wrote {} for release {}, built with {}",
            path.display(),
            facts.release,
            facts.tool.name()
        );
        wrote
            + &list("the project lacks:", &draft.lacks)
            + &list("check these lines of the spec:", &draft.guesses)
            + &list("notes:", &draft.notes)
    })?;
    format.note("\nnext: try it on this machine with `relupctl deploy --local`, or prepare your hosts with `relupctl setup HOST...`");
    Ok(Exit::Done)
}

/// Uses the first tool that defines a release. If none does, reports the problem of the most likely one.
fn inspect(project: &Path, args: &InitArgs) -> anyhow::Result<Facts> {
    let (tools, wanted) = (candidates(project), args.release.as_deref());
    let with = |tool| match tool {
        Tool::Mix => mix::inspect(project, wanted),
        Tool::Rebar3 => rebar3::inspect(project, wanted),
        Tool::ErlangMk => erlang_mk::inspect(project, wanted),
        Tool::Gleam => gleam::inspect(project, wanted),
    };
    let names = Vec::from_iter(tools.iter().map(|tool| tool.name())).join(", ");
    if let Some(tool) = args.tool {
        ensure!(tools.contains(&tool), "this is no {} project", tool.name(); hint: "choose from {names}");
        return with(tool);
    }
    let (first, others) = tools.split_first().context("no project found")?;
    match with(*first) {
        Err(error) if !others.is_empty() => others.iter().find_map(|tool| with(*tool).ok()).ok_or(error).with_context(|| {
            message!("cannot use {}", first.name(); hint: "for the problem with another tool, choose it with --tool: {names}")
        }),
        found => found,
    }
}

/// The project's tools, most likely first. Erlang projects often have files for other tools, for those who depend on
/// them: erlang.mk generates a rebar.config, and a mix.exs is added for Elixir users.
fn candidates(project: &Path) -> Vec<Tool> {
    let sources = std::fs::read_dir(project.join("src")).into_iter().flatten().flatten();
    let is_erlang = sources.into_iter().any(|entry| entry.file_name().to_string_lossy().contains(".app.src"));
    let mut tools = Tool::all_in(project);
    tools.sort_by_key(|tool| match tool {
        Tool::ErlangMk => 0,
        Tool::Rebar3 if is_erlang => 1,
        Tool::Mix => 2,
        Tool::Rebar3 | Tool::Gleam => 3,
    });
    tools
}

#[cfg(test)]
mod tests {
    use super::*;
    use facts::tests::project;

    #[test]
    fn the_likeliest_tool_that_defines_a_release_is_used_unless_the_user_chooses() {
        let rebar = ("rebar.config", r#"{relx, [{release, {shop, "1"}, [shop]}]}."#);
        let (make, relx) =
            (("Makefile", "include erlang.mk"), ("relx.config", r#"{release, {shop, "1"}, [shop]}."#));
        let tool = |files: &[(&str, &str)], tool| {
            inspect(project(files).path(), &InitArgs { release: None, tool }).map(|facts| facts.tool)
        };
        assert_eq!(
            tool(&[rebar, ("mix.exs", ""), ("src/shop.app.src.script", "")], None).unwrap(),
            Tool::Rebar3
        );
        assert_eq!(tool(&[rebar, make, relx], None).unwrap(), Tool::ErlangMk);
        assert_eq!(tool(&[rebar, make], None).unwrap(), Tool::Rebar3);
        assert_eq!(tool(&[rebar, make, relx], Some(Tool::Rebar3)).unwrap(), Tool::Rebar3);
        assert_eq!(tool(&[rebar], Some(Tool::Gleam)).unwrap_err().to_string(), "this is no gleam project");
    }
}

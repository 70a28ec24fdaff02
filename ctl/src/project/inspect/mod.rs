//! Finds out what a project's release is and what it uses, with one file for each build tool.

mod erlang_mk;
pub(crate) mod facts;
mod gleam;
mod mix;
mod rebar3;
mod relx;

use crate::error::Context as _;
use crate::project::tool::Tool;
use facts::Facts;
use relupd_core::{ensure, message};
use std::path::Path;

/// Uses the first tool that defines a release. If none does, reports the problem of the most likely one.
/// `wanted` is the release and `chosen` is the tool that the user has named.
pub(crate) fn inspect(project: &Path, wanted: Option<&str>, chosen: Option<Tool>) -> anyhow::Result<Facts> {
    let tools = candidates(project);
    let with = |tool| match tool {
        Tool::Mix => mix::inspect(project, wanted),
        Tool::Rebar3 => rebar3::inspect(project, wanted),
        Tool::ErlangMk => erlang_mk::inspect(project, wanted),
        Tool::Gleam => gleam::inspect(project, wanted),
    };
    let names = Vec::from_iter(tools.iter().map(|tool| tool.name())).join(", ");
    if let Some(tool) = chosen {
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
        let tool =
            |files: &[(&str, &str)], tool| inspect(project(files).path(), None, tool).map(|facts| facts.tool);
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

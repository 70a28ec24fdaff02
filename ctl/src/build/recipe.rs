//! Chooses how to build a project.

use crate::error::Context as _;
use crate::project::tool::{Recipe, Tool};
use crate::project::{Build, Project};
use relupd_core::message;
use std::path::PathBuf;

/// Returns what builds the project, in words, the directory in which it runs, and its recipe.
pub(super) fn choose(
    project: &Project,
    build: &Build,
    release: &str,
) -> anyhow::Result<(&'static str, PathBuf, Recipe)> {
    if let (Some(script), Some(output)) = (build.command.clone(), build.archive.clone()) {
        return Ok(("its own command", project.directory().to_owned(), Recipe { script, output }));
    }
    let found = Tool::around(project.directory());
    let found = found.or_else(|error| Tool::around(&std::env::current_dir()?).or(Err(error)));
    let (tool, directory) = found.context(message!(
        "nothing to build"; hint: "pass a release archive, or set `command` and `archive` in [build]"
    ))?;
    let tool = build.tool.unwrap_or(tool);
    let recipe = tool.recipe(&directory, release);
    Ok((tool.name(), directory, recipe))
}

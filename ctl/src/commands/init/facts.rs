//! What `init` knows about a project.

use crate::project::tool::{Tool, code_of};
use regex::Regex;
use relupd_core::bail;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) tool: Tool,
    pub(super) release: String,
    /// The project's own applications in the release.
    pub(super) applications: Vec<String>,
    /// The applications that those depend on directly.
    pub(super) uses: BTreeSet<String>,
    /// Source and configuration files without their comment lines, by path.
    pub(super) sources: BTreeMap<String, String>,
    /// What the project must add, each with how.
    pub(super) lacks: Vec<String>,
}

impl Facts {
    /// The matches in the files whose path has this ending: the first group that took part, or else the whole match.
    pub(super) fn find(&self, ending: &str, pattern: &str) -> Vec<&str> {
        let pattern = Regex::new(pattern).expect("the patterns are constants");
        let texts = self.sources.iter().filter(|(path, _)| path.ends_with(ending)).map(|(_, text)| text);
        let found = texts.flat_map(|text| Vec::from_iter(pattern.captures_iter(text)));
        found
            .filter_map(|groups| groups.iter().skip(1).flatten().next().or(groups.get(0)))
            .map(|found| found.as_str())
            .collect()
    }
}

pub(super) fn choose_release<'r>(all: &[&'r str], wanted: Option<&str>) -> anyhow::Result<&'r str> {
    match (all, wanted) {
        ([only], None) => Ok(only),
        (_, None) => {
            bail!("the project has several releases"; hint: "choose one with --release: {}", all.join(", "))
        }
        (_, Some(wanted)) => match all.iter().find(|name| **name == wanted) {
            Some(name) => Ok(name),
            None => bail!("the project has no release {wanted}"; hint: "choose from {}", all.join(", ")),
        },
    }
}

/// `directories` are relative to the project. Links are not followed.
pub(super) fn sources(
    project: &Path,
    directories: impl IntoIterator<Item = String>,
) -> BTreeMap<String, String> {
    let (mut open, mut found) = (Vec::from_iter(directories), BTreeMap::new());
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(project.join(&directory)).into_iter().flatten().flatten() {
            let path = format!("{directory}/{}", entry.file_name().display());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.push(path);
            } else if [".ex", ".exs", ".erl", ".src"].iter().any(|end| path.ends_with(end)) {
                found.insert(path, code_of(&entry.path()));
            }
        }
    }
    found
}

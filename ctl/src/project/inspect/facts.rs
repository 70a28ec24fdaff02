//! What `init` knows about a project.

use crate::project::tool::{Tool, code_of};
use regex::Regex;
use relupd_core::bail;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, fs};

pub(crate) const NO_DEBUG_INFO: &str =
    "debug information, without which a change to a module that uses records is a restart";

/// The files that are read from a directory.
const ENDINGS: [&str; 9] = [".config", ".erl", ".ex", ".exs", ".gleam", ".script", ".src", ".yaml", ".yml"];

#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) tool: Tool,
    pub(crate) release: String,
    /// The project's own applications in the release.
    pub(crate) applications: Vec<String>,
    /// The applications that those depend on directly.
    pub(crate) uses: BTreeSet<String>,
    /// Source and configuration files, with their comment lines emptied, by path.
    pub(crate) sources: BTreeMap<String, String>,
    /// The file that is used instead of `runtime.exs`, if the release has one.
    pub(crate) runtime_file: Option<String>,
    /// What the project must add, each with how.
    pub(crate) lacks: Vec<String>,
    /// What could not be determined.
    pub(crate) doubts: Vec<String>,
}

impl Facts {
    /// The matches in the files whose path has this ending: the first group that took part, or else the whole match.
    pub(crate) fn find(&self, ending: &str, pattern: &str) -> Vec<&str> {
        let pattern = Regex::new(pattern).expect("the patterns are constants");
        let texts =
            self.sources.iter().filter(|(path, _)| self.has_ending(path, ending)).map(|(_, text)| text);
        let found = texts.flat_map(|text| Vec::from_iter(pattern.captures_iter(text)));
        found
            .filter_map(|groups| groups.iter().skip(1).flatten().next().or(groups.get(0)))
            .map(|found| found.as_str())
            .collect()
    }

    /// The first match in the files with these endings, in their order.
    pub(crate) fn locate(&self, endings: &[&str], pattern: &str) -> Option<Place<'_>> {
        let pattern = Regex::new(pattern).expect("the patterns are constants");
        let with = |ending: &'_ str| {
            Vec::from_iter(self.sources.iter().filter(|(path, _)| self.has_ending(path, ending)))
        };
        endings.iter().flat_map(|ending| with(ending)).find_map(|(path, text)| {
            let groups = pattern.captures(text)?;
            let found = groups.iter().skip(1).flatten().next().or(groups.get(0))?;
            Some(Place { text: found.as_str(), path, line: text[..found.start()].matches('\n').count() + 1 })
        })
    }

    fn has_ending(&self, path: &str, ending: &str) -> bool {
        path.ends_with(ending) || (ending == "runtime.exs" && self.runtime_file.as_deref() == Some(path))
    }

    pub(crate) fn uses_any(&self, applications: &[&str]) -> bool {
        applications.iter().any(|name| self.uses.contains(*name))
    }
}

/// A match, which displays as its file and line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place<'f> {
    pub(crate) text: &'f str,
    pub(crate) path: &'f str,
    line: usize,
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.path, self.line)
    }
}

pub(crate) fn choose_release<'r>(all: &[&'r str], wanted: Option<&str>) -> anyhow::Result<&'r str> {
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

/// Reads these files, and the sources below these directories. Both are relative to the project. Links within the
/// directories are not followed.
pub(crate) fn sources(project: &Path, paths: impl IntoIterator<Item = String>) -> BTreeMap<String, String> {
    let (mut files, mut open): (Vec<_>, Vec<_>) =
        paths.into_iter().partition(|path| project.join(path).is_file());
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(project.join(&directory)).into_iter().flatten().flatten() {
            let path = format!("{directory}/{}", entry.file_name().display());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.extend(
                    Some(path).filter(|path| !path.ends_with("/test") && !path.ends_with("/node_modules")),
                );
            } else if ENDINGS.iter().any(|end| path.ends_with(end)) && entry.path().is_file() {
                files.push(path);
            }
        }
    }
    // These do not configure a release.
    files.retain(|path| !path.ends_with("config/dev.exs") && !path.ends_with("config/test.exs"));
    files
        .into_iter()
        .map(|path| (code_of(&project.join(&path)), path))
        .map(|(text, path)| (path, text))
        .collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A project named shop. `uses` is separated by spaces.
    pub(crate) fn facts(tool: Tool, uses: &str, files: &[(&str, &str)]) -> Facts {
        Facts {
            tool,
            release: "shop".to_owned(),
            applications: vec!["shop".to_owned()],
            uses: uses.split(' ').map(str::to_owned).collect(),
            sources: files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect(),
            runtime_file: None,
            lacks: Vec::new(),
            doubts: Vec::new(),
        }
    }

    pub(crate) fn project(files: &[(&str, &str)]) -> tempfile::TempDir {
        let project = tempfile::tempdir().unwrap();
        for (path, text) in files.iter().map(|(path, text)| (project.path().join(path), text)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        project
    }

    #[test]
    fn a_place_has_its_line_in_the_file_and_is_never_in_a_comment() {
        let project = project(&[("config/a.config", "% port\n\n#{port => 1}"), ("config/dev.exs", "port")]);
        let facts =
            Facts { sources: sources(project.path(), ["config".to_owned()]), ..facts(Tool::Mix, "", &[]) };
        assert_eq!(facts.locate(&[".exs", ".config"], "port").unwrap().to_string(), "config/a.config:3");
    }
}

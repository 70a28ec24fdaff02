//! The build tools, and the shell commands with which each makes a release.

use anyhow::Context as _;
use std::fs;
use std::path::{Path, PathBuf};

/// Where deploys build, within the project.
pub(crate) const WORK: &str = "_build/relupd";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    Mix,
    Rebar3,
}

/// A shell script, and the pattern for the archive or directory that it writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recipe {
    pub(crate) script: String,
    pub(crate) output: String,
}

impl Tool {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mix => "mix",
            Self::Rebar3 => "rebar3",
        }
    }

    fn of(directory: &Path) -> Option<Self> {
        let files = [("mix.exs", Self::Mix), ("rebar.config", Self::Rebar3)];
        files.into_iter().find(|(file, _)| directory.join(file).is_file()).map(|(_, tool)| tool)
    }

    /// The project that contains a directory. For an application of an umbrella, that is the umbrella.
    pub(crate) fn around(directory: &Path) -> anyhow::Result<(Self, PathBuf)> {
        let project = |directory: &Path| Some((Self::of(directory)?, directory.to_owned()));
        let nearest = directory.ancestors().find_map(project);
        let nearest = nearest.with_context(|| {
            format!("there is no mix.exs or rebar.config in {} or above", directory.display())
        })?;
        let apps = nearest.1.parent().filter(|parent| parent.ends_with("apps"));
        Ok(apps.and_then(Path::parent).and_then(project).unwrap_or(nearest))
    }

    /// The release's directory is emptied first, because both tools leave the files of earlier builds in it.
    pub(crate) fn recipe(self, project: &Path, release: &str) -> Recipe {
        let output = format!("{WORK}/rel/{release}");
        let lines = match self {
            Self::Mix => mix_lines(project, release, &output),
            Self::Rebar3 => vec![
                format!("rm -rf {output}"),
                format!("rebar3 as prod release --relname {release} --output-dir \"$PWD/{WORK}/rel\""),
            ],
        };
        Recipe { script: lines.join("\n"), output }
    }
}

fn mix_lines(project: &Path, release: &str, output: &str) -> Vec<String> {
    let says = |file: &Path, text: &str| code_of(&project.join(file)).contains(text);
    let mut lines = vec!["export MIX_ENV=prod".to_owned()];
    if project.join("mix.lock").exists() {
        lines.push("mix deps.get --only prod --check-locked".to_owned());
    } else {
        lines.push("mix deps.get --only prod".to_owned());
    }
    let apps = fs::read_dir(project.join("apps"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|app| Path::new("apps").join(app.file_name()));
    let mut all = Vec::from_iter(apps.chain([PathBuf::from(".")]));
    all.sort();
    // Assets can depend on compiled code. An umbrella's own alias covers its applications.
    let has_alias = |app: &&PathBuf| says(&app.join("mix.exs"), "\"assets.deploy\":");
    let with_assets: Vec<_> = match all.iter().find(has_alias) {
        Some(root) if root == Path::new(".") => vec![root],
        _ => all.iter().filter(has_alias).collect(),
    };
    if !with_assets.is_empty() {
        lines.push("mix compile".to_owned());
        lines.extend(
            with_assets
                .iter()
                .map(|app| format!("(cd {} && mix assets.deploy)", quoted(&app.to_string_lossy()))),
        );
    } else if says(Path::new("config/prod.exs"), "cache_static_manifest")
        && project.join("priv/static").is_dir()
    {
        lines.push("mix do compile + phx.digest".to_owned());
    }
    // The cookie stays, so that the nodes of an Erlang cluster still connect during a rolling restart.
    lines.push(format!("rm -rf {output}/bin {output}/lib {output}/erts-* {output}/releases/*/"));
    // A project that lists no releases has only one, which cannot be named.
    let name = if says(Path::new("mix.exs"), "releases:") { release } else { "" };
    lines.push(format!("mix release {name} --overwrite --path {output}"));
    lines
}

/// The text of a source file without its comment lines; empty if it cannot be read.
pub(crate) fn code_of(path: &Path) -> String {
    let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with(['#', '%'])).collect()
}

/// One word for a POSIX shell.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_are_built_where_the_alias_is() {
        let project = tempfile::tempdir().unwrap();
        let web = project.path().join("apps/it's web");
        fs::create_dir_all(&web).unwrap();
        fs::write(project.path().join("mix.exs"), "# \"assets.deploy\": []\nreleases: [shop: []]").unwrap();
        fs::write(web.join("mix.exs"), "\"assets.deploy\": [\"phx.digest\"]").unwrap();
        let (tool, root) = Tool::around(&web).unwrap();
        let script = tool.recipe(&root, "shop").script;
        assert!(
            script.contains("mix compile\n(cd 'apps/it'\\''s web' && mix assets.deploy)\nrm "),
            "{script}"
        );
        assert!(script.ends_with("mix release shop --overwrite --path _build/relupd/rel/shop"));
    }
}

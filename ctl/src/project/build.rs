//! The `[build]` section of a spec.

use super::tool::Tool;
use relupd_core::ensure;
use relupd_core::spec::check_package;
use serde::Deserialize;
use std::path::Path;
use toml::Value;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Build {
    pub(crate) tool: Option<Tool>,
    pub(crate) command: Option<String>,
    pub(crate) archive: Option<String>,
    pub(crate) host: Option<String>,
    /// The toolchain on the cluster's builder. Other builds ignore it, and `packages` too.
    pub(crate) image: Option<String>,
    pub(crate) packages: Vec<String>,
    /// The names of this machine's variables that a build gets, even on another machine, or if the app has them too.
    pub(crate) secrets: Vec<String>,
    /// The files and directories that a release may have although git ignores them.
    pub(crate) ships: Vec<String>,
}

/// A line of `.gitignore` may begin with a slash, and a shell's path with a dot.
fn within_project(path: &str) -> &str {
    path.trim_start_matches("./").trim_start_matches('/')
}

impl Build {
    pub(super) fn of(section: Value) -> anyhow::Result<Self> {
        let build: Self =
            section.try_into().map_err(|error| anyhow::anyhow!("{}", error.to_string().trim_end()))?;
        ensure!(
            build.command.is_some() == build.archive.is_some(),
            "`command` and `archive` go together";
            hint: "set `archive` to the file or directory that `command` writes"
        );
        if let Some(host) = &build.host {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._-".contains(c);
            ensure!(
                host.starts_with(|c: char| c.is_ascii_alphanumeric()) && host.chars().all(is_plain),
                "host: {host:?} is not HOST or USER@HOST";
                hint: "set a port or other options in ~/.ssh/config"
            );
            build.check_for_another_machine()?;
        }
        if let Some(image) = &build.image {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._-:/".contains(c);
            ensure!(
                image.starts_with(|c: char| c.is_ascii_alphanumeric())
                    && image.chars().all(is_plain)
                    && !image.contains("://"),
                "image: {image:?} is not the name of a container image";
                hint: "write it as in a Dockerfile, such as \"elixir:1.18\", without variables"
            );
        }
        for package in &build.packages {
            check_package(package).map_err(|problem| problem.context("packages"))?;
        }
        let is_variable = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        // The entry may be a secret itself, so it is not quoted.
        ensure!(
            build.secrets.iter().all(|name| is_variable(name) && !name.starts_with("RELUPCTL_")),
            "secrets: expected the names of environment variables, other than relupctl's own";
            hint: "list only the names, and export the values before you deploy"
        );
        for path in &build.ships {
            ensure!(
                !within_project(path).is_empty() && !path.contains(['*', '?', '\\']),
                "ships: {path:?} is not the path of a file or a directory";
                hint: "write it without wildcards, as in `ships = [\"priv/geoip\"]`"
            );
        }
        Ok(build)
    }

    /// Whether `ships` has this path, which is relative to the project, or a directory above it.
    pub(crate) fn ships(&self, file: &std::path::Path) -> bool {
        self.ships.iter().any(|listed| file.starts_with(within_project(listed)))
    }

    pub(crate) fn check_for_another_machine(&self) -> anyhow::Result<()> {
        let is_inside = |path: &String| !path.starts_with('/') && !path.split('/').any(|part| part == "..");
        ensure!(
            self.archive.iter().all(is_inside),
            "for a build on another machine, `archive` must be a path within the project"
        );
        Ok(())
    }

    /// The tool of the project in this directory, even if the project has its own command.
    pub(crate) fn tool_in(&self, directory: &Path) -> Option<Tool> {
        self.tool.or_else(|| Some(Tool::around(directory).ok()?.0))
    }

    /// The program that a build starts. `None` if the project has its own command.
    pub(crate) fn program(&self, directory: &Path) -> Option<&'static str> {
        if self.command.is_some() { None } else { self.tool_in(directory).map(Tool::program) }
    }
}

/// The text of a spec with this image.
pub(super) fn with_image(spec: &str, environment: Option<&str>, image: &str) -> anyhow::Result<String> {
    let mut document: toml_edit::DocumentMut = spec.parse()?;
    let build = match environment {
        Some(name) => &mut document["env"][name]["build"],
        None => document["build"].or_insert(toml_edit::table()),
    };
    build["image"] = toml_edit::value(image);
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_added_or_replaced_and_nothing_else_changes() {
        for (spec, environment, expected) in [
            ("name = 'a' # ours\n", None, "name = 'a' # ours\n\n[build]\nimage = \"new\"\n"),
            (
                "[build]\nimage = 'old' # guess\ntool = 'mix'\n",
                None,
                "[build]\nimage = \"new\"\ntool = 'mix'\n",
            ),
            ("[env.test]\n", Some("test"), "[env.test]\nbuild = { image = \"new\" }\n"),
        ] {
            assert_eq!(with_image(spec, environment, "new").unwrap(), expected);
        }
    }
}

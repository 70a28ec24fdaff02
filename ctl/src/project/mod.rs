//! A project's `relupd.app.toml`: an app spec, plus what only relupctl reads: `context`, `[build]` and `[env.*]`.

mod build;
pub(crate) mod dockerfile;
pub(crate) mod generate;
pub(crate) mod git;
pub(crate) mod inspect;
pub(crate) mod tool;
pub(crate) mod versions;

pub(crate) use build::Build;

use crate::error::Context as _;
use crate::files;
use relupd_core::spec::{self, AppSpec};
use relupd_core::toml_reader::Problem;
use relupd_core::{bail, ensure, message};
use std::path::{Path, PathBuf};
use toml::{Table, Value};

pub(crate) const SPEC_FILE: &str = "relupd.app.toml";

/// The environment that `--local` uses. It has no context.
pub(crate) const LOCAL: &str = "local";

#[derive(Clone, Debug)]
pub(crate) struct Project {
    /// Of the spec; absolute.
    pub(crate) path: PathBuf,
    text: String,
    /// Without the top-level `context`, so that no environment inherits it.
    table: Table,
    /// The cluster of the commands that select no environment.
    pub(crate) default_context: Option<String>,
}

/// A valid spec for one environment.
#[derive(Clone, Debug)]
pub(crate) struct Selected {
    /// What the cluster gets.
    pub(crate) text: String,
    pub(crate) spec: AppSpec,
    pub(crate) build: Build,
}

impl Project {
    /// Searches the current directory and those above it, up to the root of the repository.
    pub(crate) fn find() -> anyhow::Result<Option<Self>> {
        let Ok(here) = std::env::current_dir() else { return Ok(None) };
        for directory in tool::own_ancestors(&here) {
            if directory.join(SPEC_FILE).is_file() {
                return Self::read(&directory.join(SPEC_FILE)).map(Some);
            }
            if directory.join(".git").exists() {
                break;
            }
        }
        Ok(None)
    }

    pub(crate) fn require(found: Option<&Self>) -> anyhow::Result<&Self> {
        found.with_context(
            || message!("there is no {SPEC_FILE} here"; hint: "run `relupctl init` in your project"),
        )
    }

    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::parse(std::path::absolute(path)?, files::read_text(path)?)
    }

    fn parse(path: PathBuf, text: String) -> anyhow::Result<Self> {
        let table = text.parse().map_err(|error| files::explain_toml(&error, &text));
        let mut table: Table = table.with_context(|| format!("cannot parse {}", path.display()))?;
        let default_context = match table.remove("context") {
            None => None,
            Some(Value::String(context)) if !context.is_empty() => Some(context),
            Some(_) => bail!("{}: context: expected the name of a context", path.display()),
        };
        Ok(Self { path, text, table, default_context })
    }

    /// The spec as it was in a commit, if the checkout has that.
    pub(crate) fn at_commit(&self, id: &str) -> Option<Self> {
        let text = git::Git(self.directory()).show(id, self.path.file_name()?.to_str()?)?;
        Self::parse(self.path.clone(), text).ok()
    }

    /// Whether both have the same `[build]` in this environment.
    pub(crate) fn builds_like(&self, other: &Self, environment: Option<&str>) -> bool {
        let build = |project: &Self| {
            let overrides = environment.and_then(|name| project.section(name)).unwrap_or_default();
            merged(project.table.clone(), overrides).remove("build")
        };
        build(self) == build(other)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("/"))
    }

    /// Edits the file, and keeps its layout. An environment gets its own image, because its hosts may differ.
    pub(crate) fn set_image(&self, environment: Option<&str>, image: &str) -> anyhow::Result<()> {
        let write = || {
            let text = build::with_image(&files::read_text(&self.path)?, environment, image)?;
            let path = self.path.canonicalize()?;
            let permissions = path.metadata()?.permissions();
            files::replace(&path, &text)?;
            anyhow::Ok(std::fs::set_permissions(&path, permissions)?)
        };
        write().with_context(|| message!("cannot edit {}", self.path.display(); hint: "write `image = \"{image}\"` in [build]"))
    }

    /// Whether the cluster can take the file as it is.
    pub(crate) fn is_plain(&self) -> bool {
        self.default_context.is_none() && !self.table.contains_key("build") && !self.table.contains_key("env")
    }

    /// The names that `--env` accepts.
    pub(crate) fn environments(&self) -> Vec<&str> {
        let all = self.table.get("env").and_then(Value::as_table).into_iter().flatten();
        all.filter(|(name, value)| *name != LOCAL && value.is_table())
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// The app's name, even if the rest of the spec is invalid.
    pub(crate) fn app(&self, environment: Option<&str>) -> Option<String> {
        let own = environment.and_then(|name| self.section(name)?.remove("name"));
        Some(own.as_ref().or_else(|| self.table.get("name"))?.as_str()?.to_owned())
    }

    /// Whether the spec gives its app this name, in any environment or without one.
    pub(crate) fn has_app(&self, name: &str) -> bool {
        let environments = self.environments().into_iter().map(Some).chain([Some(LOCAL), None]);
        environments.filter_map(|environment| self.app(environment)).any(|app| app == name)
    }

    /// Whether the two specs deploy the same release, as those of a web app and its worker do.
    pub(crate) fn has_release_of(&self, other: &Self) -> bool {
        let release = |spec: &Self| spec.table.get("release").or_else(|| spec.table.get("name")).cloned();
        release(self) == release(other)
    }

    /// The project's main spec, the TOML files next to this one and in the current directory, and those that git tracks below it.
    pub(crate) fn neighbors(&self) -> Vec<Self> {
        let entries = [self.directory(), Path::new(".")].into_iter().flat_map(std::fs::read_dir).flatten();
        let tracked = git::Git(self.directory()).files(&["--", "*/*.toml"]).unwrap_or_default();
        let tracked = tracked.into_iter().map(|path| self.directory().join(path));
        let paths = entries.flatten().map(|entry| entry.path()).chain(tracked);
        let specs = paths.filter(|path| path.extension().is_some_and(|end| end == "toml") && path.is_file());
        // Most TOML files are not specs, so those that cannot be read as one are skipped.
        specs.filter_map(|path| Self::read(&path).ok()).chain(Self::find().ok().flatten()).collect()
    }

    /// The context that an environment names, or else its own name.
    pub(crate) fn context(&self, environment: &str) -> anyhow::Result<String> {
        match self.overrides(environment)?.remove("context") {
            None => Ok(environment.to_owned()),
            Some(Value::String(context)) => Ok(context),
            Some(_) => bail!("{}: env.{environment}.context: expected a string", self.path.display()),
        }
    }

    /// Fails on an unknown key in any environment, which may be a misspelt `context`. Invalid values, and the rest of the
    /// spec, only stop the commands that use them.
    pub(crate) fn check_environments(&self) -> anyhow::Result<()> {
        let path = self.path.display();
        let names = self.environments().into_iter().chain([LOCAL]);
        for (name, mut section) in names.filter_map(|name| Some((name, self.section(name)?))) {
            if name != LOCAL {
                section.remove("context");
            }
            if let Some(Err(error)) = section.get("build").map(|build| build.clone().try_into::<Build>()) {
                bail!("{path}: env.{name}.build: {}", error.to_string().trim_end());
            }
            let shared = unknown_keys(self.table.clone())?;
            let all = unknown_keys(merged(self.table.clone(), section))?;
            if let Some(Problem { key, message, .. }) =
                all.iter().find(|problem| shared.iter().all(|other| other.key != problem.key))
            {
                bail!(
                    "{path}: env.{name}.{key}: {message}";
                    hint: "an environment takes a context, [build] and the keys of a spec"
                );
            }
        }
        Ok(())
    }

    fn overrides(&self, environment: &str) -> anyhow::Result<Table> {
        let (known, path) = (self.environments(), self.path.display());
        ensure!(environment != LOCAL, "[env.{LOCAL}] is for the cluster on this machine"; hint: "use --local");
        ensure!(!known.is_empty(), "{path} has no environments"; hint: "add [env.{environment}] to it");
        self.section(environment).with_context(
            || message!("{path} has no [env.{environment}]"; hint: "choose from {}", known.join(", ")),
        )
    }

    fn section(&self, environment: &str) -> Option<Table> {
        self.table.get("env")?.get(environment)?.as_table().cloned()
    }

    pub(crate) fn select(&self, environment: Option<&str>) -> anyhow::Result<Selected> {
        let mut overrides = environment.map(|name| self.overrides(name)).transpose()?.unwrap_or_default();
        overrides.remove("context");
        self.finish(merged(self.table.clone(), overrides))
    }

    /// `adapt` changes the spec before `[env.local]` applies.
    pub(crate) fn select_local(&self, adapt: impl FnOnce(Table) -> Table) -> anyhow::Result<Selected> {
        self.finish(merged(adapt(self.table.clone()), self.section(LOCAL).unwrap_or_default()))
    }

    fn finish(&self, mut table: Table) -> anyhow::Result<Selected> {
        let mut checked = || {
            let is_sections =
                |all: Value| all.as_table().is_some_and(|all| all.values().all(Value::is_table));
            ensure!(
                table.remove("env").is_none_or(is_sections),
                "env: expected sections such as [env.staging]";
                hint: "put variables in [environment]"
            );
            let build =
                table.remove("build").map(Build::of).transpose().context("[build]")?.unwrap_or_default();
            let is_unchanged = table == self.table && self.default_context.is_none();
            let text = if is_unchanged { self.text.clone() } else { toml::to_string(&table)? };
            let spec = spec::read(&text).map_err(|mut errors| {
                // The lines of a generated text would mislead.
                if !is_unchanged {
                    errors.problems.iter_mut().for_each(|problem| problem.line = None);
                }
                errors
            })?;
            anyhow::Ok(Selected { text, spec, build })
        };
        checked().with_context(|| self.path.display().to_string())
    }
}

fn unknown_keys(mut table: Table) -> anyhow::Result<Vec<Problem>> {
    table.remove("env");
    table.remove("build");
    let mut problems =
        spec::parse(&toml::to_string(&table)?).err().map(|errors| errors.problems).unwrap_or_default();
    problems.retain(|problem| problem.is_unknown_key);
    Ok(problems)
}

/// Tables are merged key by key. Anything else, including a list, is replaced.
pub(crate) fn merged(mut base: Table, overrides: Table) -> Table {
    for (key, value) in overrides {
        let value = match (base.remove(&key), value) {
            (Some(Value::Table(base)), Value::Table(overrides)) => Value::Table(merged(base, overrides)),
            (_, value) => value,
        };
        base.insert(key, value);
    }
    base
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn project(text: &str) -> Project {
        Project::parse("/shop/relupd.app.toml".into(), format!("name = 'shop'\n{text}")).unwrap()
    }

    #[test]
    fn an_environment_overrides_single_keys_and_the_cluster_sees_neither_section() {
        let project = project(
            "environment = { A = '1', B = '2' }\nbuild.host = 'ci@builder'\n[env.staging]\ncontext = 'test'\n\
             environment.B = '3'\nbuild.host = 'other'\n[env.production]\n[env.local]",
        );
        assert_eq!(project.environments(), ["production", "staging"]);
        let staging = project.select(Some("staging")).unwrap();
        assert_eq!(staging.text, "name = \"shop\"\n\n[environment]\nA = \"1\"\nB = \"3\"\n");
        assert_eq!(staging.build.host.unwrap(), "other");
        assert_eq!(
            ["staging", "production"].map(|name| project.context(name).unwrap()),
            ["test", "production"]
        );
    }

    #[test]
    fn a_misspelt_key_in_any_environment_is_found_without_selecting_it() {
        for (text, expected) in [
            ("[env.a]\n[env.b]\ncontxt = 'prod'", "env.b.contxt: unknown key"),
            ("[env.a.upgrade]\ncontext = 'prod'", "env.a.upgrade.context: unknown key"),
            ("[env.a]\nbuild.hots = 'a'", "env.a.build: unknown field `hots`"),
            ("[env.local]\nkep = 1", "env.local.kep: unknown key"),
            ("context = 'prod'\n[env.local]\ncontext = 'prod'", "env.local.context: unknown key"),
        ] {
            let error = crate::error::describe(&project(text).check_environments().unwrap_err()).line();
            assert!(error.contains(expected), "{text}: {error}");
        }
        project("kep = 1\n[env.a]\ncontext = 'b'\nkeep = 0\nbuild.host = 'c'").check_environments().unwrap();
    }

    #[test]
    fn mistakes_are_named() {
        for (text, environment, expected) in [
            ("[env.staging]", Some("stagign"), "choose from staging"),
            ("", Some("staging"), "has no environments"),
            ("[env]\nPORT = '80'", None, "put variables in [environment]"),
            ("build.command = 'make'", None, "go together"),
            ("build.hots = 'a'", None, "unknown field `hots`"),
            ("build.host = '-oProxyCommand=x'", None, "is not HOST"),
            ("build.image = 'dir:///etc'", None, "is not the name of a container image"),
            ("build.packages = ['--purge']", None, "is not a package name"),
            ("build.secrets = ['KEY=value']", None, "expected the names"),
            ("\nkeep = 0", None, "line 3: keep"),
            ("[env.a]\nkeep = 0", Some("a"), "spec:\n  keep"),
        ] {
            let error = crate::error::describe(&project(text).select(environment).unwrap_err()).line();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}

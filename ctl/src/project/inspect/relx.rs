//! Reads the options of relx, with which rebar3 and erlang.mk make releases.

use super::facts::{Facts, choose_release, sources};
use crate::error::Context as _;
use crate::files;
use crate::project::tool::Tool;
use relupd_core::ensure;
use relupd_release::terms::{Term, consult, consult_one};
use std::collections::BTreeSet;
use std::path::Path;

/// The files of an overlay that may hold the app's own configuration.
const CONFIGURATIONS: [&str; 5] = [".cfg", ".conf", ".toml", ".yaml", ".yml"];

pub(super) struct Relx {
    pub(super) tool: Tool,
    /// `rebar.config` or `relx.config`.
    pub(super) file: &'static str,
    /// An earlier option overrides a later one.
    pub(super) options: Vec<Term>,
    /// The applications that the build file names.
    pub(super) dependencies: Vec<String>,
}

impl Relx {
    pub(super) fn inspect(&self, project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
        let file = self.file;
        let definitions = Vec::from_iter(self.options.iter().filter_map(Definition::of));
        let has_script = project.join(format!("{file}.script")).is_file();
        let mut facts = Facts {
            runtime_file: None,
            tool: self.tool,
            release: wanted.unwrap_or_default().to_owned(),
            applications: Vec::new(),
            uses: self.dependencies.iter().cloned().collect(),
            sources: sources(
                project,
                self.paths().chain(["src", "apps", "lib", "config", file].map(str::to_owned)),
            ),
            lacks: Vec::new(),
            doubts: Vec::new(),
        };
        facts.uses.extend(required_applications(&facts));
        if definitions.is_empty() && has_script {
            ensure!(
                wanted.is_some(),
                "{file} defines no release, and init does not run {file}.script";
                hint: "name the release with --release"
            );
            facts.doubts.push(format!(
                "init does not run {file}.script; check that the release has sasl and include_erts"
            ));
            return Ok(facts);
        }
        let example = self.in_file("{release, {NAME, \"0.1.0\"}, [APPLICATION, sasl]}");
        ensure!(!definitions.is_empty(), "{file} defines no release"; hint: "add `{example}` to it");
        let release = self.choose(&definitions, wanted)?;
        release.clone_into(&mut facts.release);
        facts.uses.extend(listed_applications(&definitions, release).map(str::to_owned));
        if !facts.uses.contains("sasl") {
            facts.lacks.push(format!(
                "sasl, without which every deploy is a restart; add it to the release's applications in {file}"
            ));
        }
        let own = definitions.iter().filter(|definition| definition.name == release);
        let options =
            Term::List(own.flat_map(|definition| definition.options).chain(&self.options).cloned().collect());
        if !self.is_self_contained(&options) {
            let place = if file == "rebar.config" { "the profile `prod` in rebar.config" } else { file };
            let options = self.in_file("{dev_mode, false}, {include_erts, true}");
            facts.lacks.push(format!("a self-contained release; give {place} these options:\n{options}"));
        }
        if has_script && !facts.lacks.is_empty() {
            facts.doubts.push(format!(
                "init does not run {file}.script, which may add what the project seems to lack"
            ));
        }
        if let Some(place) =
            facts.locate(&["sys.config", "sys.config.src"], r#""(?:\./)?(?:bin|lib|releases)/"#)
        {
            facts.lacks.push(format!(
                "another path at {place}: bin, lib and releases are not in the working directory; use code:priv_dir/1, \
                 or copy the file to another directory with an overlay"
            ));
        }
        Ok(facts)
    }

    fn choose<'d>(&self, definitions: &[Definition<'d>], wanted: Option<&str>) -> anyhow::Result<&'d str> {
        let mut names = Vec::from_iter(definitions.iter().map(|definition| definition.name));
        if self.tool == Tool::ErlangMk {
            // It builds only the first.
            names.truncate(1);
        }
        let names = Vec::from_iter(BTreeSet::from_iter(names));
        let default = self.values("default_release").find_map(name_of);
        choose_release(&names, wanted.or(default.filter(|name| names.contains(name))))
    }

    fn is_self_contained(&self, options: &Term) -> bool {
        let option = |key| options.get(key).and_then(Term::as_atom);
        // rebar3 sets the mode for the profile `prod`.
        let mode = option("mode").or((self.tool == Tool::Rebar3).then_some("prod"));
        let has_erts = options
            .get("include_erts")
            .map_or(mode == Some("prod"), |value| value.as_atom() != Some("false"));
        has_erts && !option("dev_mode").map_or(mode == Some("dev"), |value| value == "true")
    }

    fn values(&self, key: &str) -> impl Iterator<Item = &Term> {
        self.options.iter().filter_map(move |option| match option.as_tuple()? {
            [tag, value, ..] if tag.as_atom() == Some(key) => Some(value),
            _ => None,
        })
    }

    /// The configuration files that the release gets.
    fn paths(&self) -> impl Iterator<Item = String> {
        let own = self.values("sys_config").chain(self.values("sys_config_src")).filter_map(Term::as_text);
        let steps = self.values("overlay").filter_map(Term::as_list).flatten().filter_map(Term::as_tuple);
        let copied = steps.filter_map(|step| {
            let [_, from, to] = step else { return None };
            let to = to.as_text()?;
            if CONFIGURATIONS.iter().any(|end| to.ends_with(end)) { from.as_text() } else { None }
        });
        own.chain(copied).map(|path| path.trim_start_matches("./").to_owned())
    }

    fn in_file(&self, options: &str) -> String {
        match self.file {
            "rebar.config" => format!("{{relx, [{options}]}}"),
            _ => options.replace("}, {", "}. {") + ".",
        }
    }
}

/// The applications of a release, and of those that it extends.
fn listed_applications<'d>(
    definitions: &[Definition<'d>],
    release: &'d str,
) -> impl Iterator<Item = &'d str> {
    let mut included = BTreeSet::from([release]);
    for _ in definitions {
        let found = definitions.iter().filter(|definition| included.contains(definition.name));
        let bases = Vec::from_iter(found.filter_map(|definition| definition.extends));
        included.extend(bases);
    }
    let found = definitions.iter().filter(move |definition| included.contains(definition.name));
    found.flat_map(|definition| definition.applications).filter_map(name_of)
}

/// The applications that the project's own depend on. A script is not run, so its lists are read as text.
fn required_applications(facts: &Facts) -> Vec<String> {
    let files = facts.sources.iter().filter(|(path, _)| path.ends_with(".app.src"));
    let resources = Vec::from_iter(files.filter_map(|(_, text)| consult_one(text.as_bytes()).ok()));
    let lists = resources.iter().filter_map(|resource| resource.as_tuple()?.get(2)).flat_map(|properties| {
        ["applications", "included_applications"].into_iter().filter_map(|key| properties.get(key)?.as_list())
    });
    let in_scripts = facts.find(".app.src.script", r"applications,\s*\[([^\]]*)");
    let words = in_scripts.into_iter().flat_map(|list| list.split([',', '|'])).map(str::trim);
    lists.flatten().filter_map(name_of).chain(words).map(str::to_owned).collect()
}

/// `{release, {NAME, VERSION}, APPLICATIONS}`. `{extend, BASE}` may follow the version, and options the applications.
struct Definition<'a> {
    name: &'a str,
    extends: Option<&'a str>,
    applications: &'a [Term],
    options: &'a [Term],
}

impl<'a> Definition<'a> {
    fn of(option: &'a Term) -> Option<Self> {
        let [tag, name, applications, rest @ ..] = option.as_tuple()? else { return None };
        if tag.as_atom() != Some("release") {
            return None;
        }
        let extension = name.as_tuple().and_then(|parts| parts.get(2)).and_then(Term::as_tuple);
        Some(Self {
            name: name_of(name)?,
            extends: extension.and_then(|parts| parts.get(1)).and_then(name_of),
            applications: applications.as_list()?,
            options: rest.first().and_then(Term::as_list).unwrap_or_default(),
        })
    }
}

/// A file that does not exist has none.
pub(super) fn terms(project: &Path, file: &str) -> anyhow::Result<Vec<Term>> {
    let path = project.join(file);
    let text = if path.exists() { files::read_text(&path)? } else { String::new() };
    consult(text.as_bytes()).with_context(|| format!("cannot parse {file}"))
}

/// Of `NAME` or `{NAME, ...}`.
pub(super) fn name_of(term: &Term) -> Option<&str> {
    term.as_atom().or_else(|| term.as_tuple()?.first()?.as_atom())
}

//! Inspects a rebar3 project, as its profile `prod` builds it.

use super::facts::{Facts, choose_release, sources};
use crate::error::Context as _;
use crate::files;
use crate::project::tool::Tool;
use relupd_core::ensure;
use relupd_release::terms::{Term, consult, consult_one};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    let base = Term::List(terms(project, "rebar.config")?);
    let sections = [base.get("profiles").and_then(|profiles| profiles.get("prod")), Some(&base)];
    let in_all = |key| {
        Vec::from_iter(
            sections.iter().flatten().filter_map(|section| section.get(key)?.as_list()).flatten().cloned(),
        )
    };
    // rebar3 reads relx.config only if rebar.config has no options for relx.
    let (file, relx) = match in_all("relx") {
        own if own.is_empty() && project.join("relx.config").is_file() => {
            ("relx.config", terms(project, "relx.config")?)
        }
        own => ("rebar.config", own),
    };
    let definitions = Vec::from_iter(relx.iter().filter_map(Definition::of));
    let example = "{release, {NAME, \"0.1.0\"}, [APPLICATION, sasl]}";
    let in_file = |options: &str| match file {
        "rebar.config" => format!("{{relx, [{options}]}}"),
        _ => options.replace("}, {", "}. {"),
    };
    ensure!(!definitions.is_empty(), "{file} defines no release"; hint: "add `{}.` to it", in_file(example));
    let default = relx.iter().find_map(|option| match option.as_tuple()? {
        [tag, name, ..] if tag.as_atom() == Some("default_release") => name_of(name),
        _ => None,
    });
    let names = Vec::from_iter(BTreeSet::from_iter(definitions.iter().map(|definition| definition.name)));
    let release = choose_release(&names, wanted.or(default.filter(|name| names.contains(name))))?;
    let mut included = BTreeSet::from([release]);
    for _ in &definitions {
        let found = definitions.iter().filter(|definition| included.contains(definition.name));
        let bases = Vec::from_iter(found.filter_map(|definition| definition.extends));
        included.extend(bases);
    }
    let listed = definitions
        .iter()
        .filter(|definition| included.contains(definition.name))
        .flat_map(|definition| definition.applications);
    let sources = sources(project, ["src", "apps", "lib", "config"].map(str::to_owned));
    let described = sources.iter().filter(|(path, _)| path.ends_with(".app.src")).filter_map(|(_, text)| {
        Some(consult_one(text.as_bytes()).ok()?.as_tuple()?.get(2)?.get("applications")?.as_list()?.to_vec())
    });
    let all = listed.cloned().chain(described.flatten()).chain(in_all("deps"));
    let uses = BTreeSet::from_iter(all.filter_map(|term| name_of(&term).map(str::to_owned)));
    let mut lacks = Vec::new();
    if !uses.contains("sasl") {
        lacks.push(format!(
            "sasl, without which every deploy is a restart; add it to the release's applications in {file}"
        ));
    }
    let own = definitions.iter().filter(|definition| definition.name == release);
    let options = Term::List(own.flat_map(|definition| definition.options).chain(&relx).cloned().collect());
    let option = |key| options.get(key).and_then(Term::as_atom);
    let mode = option("mode").unwrap_or("prod");
    let has_erts =
        options.get("include_erts").map_or(mode == "prod", |value| value.as_atom() != Some("false"));
    if !has_erts || option("dev_mode").map_or(mode == "dev", |value| value == "true") {
        let place = if file == "rebar.config" { "the profile `prod` in rebar.config" } else { file };
        lacks.push(format!(
            "a self-contained release; give {place} these options:\n{}",
            in_file("{mode, prod}, {dev_mode, false}, {include_erts, true}")
                + if file == "rebar.config" { "" } else { "." }
        ));
    }
    Ok(Facts {
        tool: Tool::Rebar3,
        release: release.to_owned(),
        applications: Vec::new(),
        uses,
        sources,
        lacks,
    })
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

fn terms(project: &Path, file: &str) -> anyhow::Result<Vec<Term>> {
    let text = files::read_text(&project.join(file))?;
    consult(text.as_bytes()).with_context(|| format!("cannot parse {file}"))
}

/// Of `NAME` or `{NAME, ...}`.
fn name_of(term: &Term) -> Option<&str> {
    term.as_atom().or_else(|| term.as_tuple()?.first()?.as_atom())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(rebar: &str, relx: &str) -> Facts {
        let project = tempfile::tempdir().unwrap();
        std::fs::write(project.path().join("rebar.config"), rebar).unwrap();
        std::fs::write(project.path().join("relx.config"), relx).unwrap();
        inspect(project.path(), None).unwrap()
    }

    #[test]
    fn relx_config_counts_unless_rebar_config_has_options_for_relx() {
        let relx = r#"{release, {shop, "1"}, [shop, sasl]}."#;
        assert_eq!(facts("{deps, []}.", relx).release, "shop");
        assert_eq!(facts(r#"{relx, [{release, {own, "1"}, [own]}]}."#, relx).release, "own");
    }

    #[test]
    fn the_default_release_is_chosen_and_has_the_applications_of_its_base() {
        let releases = r#"{release, {base, "1"}, [sasl]}. {release, {shop, "1", {extend, base}}, [shop]}."#;
        let found = facts("{deps, []}.", &format!(r#"{releases} {{default_release, shop, "1"}}."#));
        assert_eq!(found.release, "shop");
        assert!(found.lacks.is_empty(), "{:?}", found.lacks);
    }
}

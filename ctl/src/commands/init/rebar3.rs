//! Inspects a rebar3 project, as its profile `prod` builds it.

use super::facts::{Facts, choose_release, sources};
use crate::files;
use crate::project::tool::Tool;
use anyhow::{Context as _, ensure};
use relupd_release::terms::{Term, consult, consult_one};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    let text = files::read_text(&project.join("rebar.config"))?;
    let base = Term::List(consult(text.as_bytes()).context("cannot parse rebar.config")?);
    let sections = [base.get("profiles").and_then(|profiles| profiles.get("prod")), Some(&base)];
    let in_all = |key| {
        Vec::from_iter(
            sections.iter().flatten().filter_map(|section| section.get(key)?.as_list()).flatten().cloned(),
        )
    };
    let relx = in_all("relx");
    let definitions = Vec::from_iter(relx.iter().filter_map(|option| match option.as_tuple()? {
        [tag, name, applications, ..] if tag.as_atom() == Some("release") => {
            Some((name_of(name)?, applications.as_list()?))
        }
        _ => None,
    }));
    ensure!(
        !definitions.is_empty(),
        "rebar.config defines no release; hint: add `{{relx, [{{release, {{NAME, \"0.1.0\"}}, [APPLICATION, sasl]}}]}}.` to it"
    );
    let release = choose_release(
        &Vec::from_iter(BTreeSet::from_iter(definitions.iter().map(|(name, _)| *name))),
        wanted,
    )?;
    let listed =
        definitions.iter().filter(|(name, _)| *name == release).flat_map(|(_, applications)| *applications);
    let sources = sources(project, ["src", "apps", "lib", "config"].map(str::to_owned));
    let described = sources.iter().filter(|(path, _)| path.ends_with(".app.src")).filter_map(|(_, text)| {
        Some(consult_one(text.as_bytes()).ok()?.as_tuple()?.get(2)?.get("applications")?.as_list()?.to_vec())
    });
    let all = listed.cloned().chain(described.flatten()).chain(in_all("deps"));
    let uses = BTreeSet::from_iter(all.filter_map(|term| name_of(&term).map(str::to_owned)));
    let mut lacks = Vec::new();
    if !uses.contains("sasl") {
        lacks.push("sasl, without which every deploy is a restart; add it to the release's applications in rebar.config".to_owned());
    }
    let options = Term::List(relx.clone());
    let option = |key| options.get(key).and_then(Term::as_atom);
    let mode = option("mode").unwrap_or("prod");
    let has_erts =
        options.get("include_erts").map_or(mode == "prod", |value| value.as_atom() != Some("false"));
    if !has_erts || option("dev_mode").map_or(mode == "dev", |value| value == "true") {
        lacks.push(
            "a self-contained release; give the profile `prod` in rebar.config these options:\n\
             {relx, [{mode, prod}, {dev_mode, false}, {include_erts, true}]}"
                .to_owned(),
        );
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

/// Of `NAME` or `{NAME, ...}`.
fn name_of(term: &Term) -> Option<&str> {
    term.as_atom().or_else(|| term.as_tuple()?.first()?.as_atom())
}

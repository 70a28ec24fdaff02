//! Inspects a mix project. `mix.exs` is a program, so Elixir evaluates it.

use super::facts::{Facts, NO_DEBUG_INFO, choose_release, sources};
use crate::error::Context as _;
use crate::project::tool::Tool;
use relupd_core::{ensure, message};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    let mut command = Command::new("elixir");
    command
        .args(["-e", include_str!("describe.exs")])
        .current_dir(project)
        .env("MIX_ENV", "prod")
        .stdin(Stdio::null());
    let ran =
        command.output().context(message!("cannot run elixir to read mix.exs"; hint: "install Elixir"))?;
    let printed = String::from_utf8_lossy(&ran.stdout);
    let facts = |kind: &str| {
        let start = format!("fact\t{kind}\t");
        Vec::from_iter(printed.lines().filter_map(|line| line.strip_prefix(&start)?.split_once('\t')))
    };
    let (unknown, errors) = (facts("unknown"), String::from_utf8_lossy(&ran.stderr));
    ensure!(
        ran.status.success(),
        "cannot read mix.exs: {}",
        unknown.iter().find(|fact| fact.0 == "mix.exs").map_or(errors.trim_end(), |fact| fact.1);
        hint: "check that `mix help` works in this directory"
    );
    let about = |kind, subject: &str| {
        Vec::from_iter(facts(kind).into_iter().filter(|fact| fact.0 == subject).map(|fact| fact.1))
    };
    let (releases, own) =
        (Vec::from_iter(facts("release").into_iter().map(|fact| fact.0)), facts("application"));
    ensure!(
        !releases.is_empty(),
        "the umbrella defines no release";
        hint: "add `releases: [NAME: [applications: [{}]]]` to project/0 in mix.exs",
        own.iter().map(|(app, _)| format!("{app}: :permanent")).collect::<Vec<_>>().join(", ")
    );
    let release = choose_release(&releases, wanted.or_else(|| facts("default").first().map(|fact| fact.0)))?;
    let is_umbrella = own.iter().any(|(_, path)| *path != ".");
    let mut uses = BTreeSet::from_iter(about("includes", release));
    if !is_umbrella {
        uses.extend(own.iter().map(|(app, _)| app));
    }
    for _ in &own {
        uses.extend(Vec::from_iter(uses.iter().flat_map(|app| about("uses", app))));
    }
    let mut lacks = Vec::new();
    // mix starts it unless the release says otherwise.
    if about("idles", release).contains(&"sasl") {
        let remedy = "remove `sasl` from the release's `applications` in mix.exs";
        lacks.push(format!("a running :sasl, without which every deploy is a restart; {remedy}"));
    }
    if about("release", release) == ["false"] {
        lacks.push("its own runtime system; remove `include_erts: false` from mix.exs".to_owned());
    }
    let own = Vec::from_iter(own.into_iter().filter(|(app, _)| uses.contains(app)));
    if facts("stripped").iter().any(|(app, _)| uses.contains(app)) {
        lacks.push(format!("{NO_DEBUG_INFO}; remove :no_debug_info from erlc_options in mix.exs"));
    }
    let within =
        |path: &str, name: &str| if path == "." { name.to_owned() } else { format!("{path}/{name}") };
    let of_own = own.iter().flat_map(|(_, path)| {
        ["lib", "src", "mix.exs", "assets/package.json"].map(|name| within(path, name))
    });
    let doubt = |(what, why): &(&str, &str)| {
        format!("init could not evaluate {what}, so the spec may be incomplete: {why}")
    };
    // Each release has its own run-time configuration.
    let runtime_file = about("runtime", release).first().map(|path| (*path).to_owned());
    let shared = ["config", "mix.exs", "mix.lock", "rel/env.sh.eex"].map(str::to_owned);
    let mut sources = sources(project, of_own.chain(shared).chain(runtime_file.clone()));
    let of_any =
        Vec::from_iter(facts("runtime").into_iter().map(|fact| fact.1).chain(["config/runtime.exs"]));
    sources.retain(|path, _| Some(path) == runtime_file.as_ref() || !of_any.contains(&path.as_str()));
    Ok(Facts {
        tool: Tool::Mix,
        release: release.to_owned(),
        sources,
        runtime_file,
        doubts: unknown.iter().map(doubt).collect(),
        applications: own.iter().map(|(app, _)| (*app).to_owned()).collect(),
        uses: uses.into_iter().map(str::to_owned).collect(),
        lacks,
    })
}

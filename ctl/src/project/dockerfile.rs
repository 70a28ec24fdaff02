//! Finds the image in which a Dockerfile builds the release, and the packages that it installs.

use super::tool::Tool;
use regex::{Captures, Regex};
use relupd_core::spec::check_package;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];

/// What the Dockerfile of any release installs, because a slim image lacks it.
const ORDINARY: [&str; 12] = [
    "build-essential",
    "ca-certificates",
    "curl",
    "git",
    "libncurses5",
    "libncurses6",
    "libsctp1",
    "libssl3",
    "libstdc++6",
    "locales",
    "openssl",
    "tini",
];

struct Stage {
    name: String,
    base: String,
    /// Its other instructions.
    steps: Vec<String>,
}

/// Returns the image in which the Dockerfile builds. Fails with the reason why the spec cannot name one.
pub(crate) fn image(dockerfile: &str, tool: Tool) -> Result<String, String> {
    let base = base_image(dockerfile, tool)?;
    if base.contains("alpine") {
        return Err(format!("{base} has the C library musl, so its releases do not run on Debian"));
    }
    Ok(base)
}

/// The image that provides the toolchain, whether or not it suits the hosts.
pub(super) fn base_image(dockerfile: &str, tool: Tool) -> Result<String, String> {
    let regex = |pattern| Regex::new(pattern).expect("the patterns are constants");
    let builds = regex(match tool {
        Tool::Mix => r"(?i)^RUN\b.*\bmix\b[^;&]*\brelease\b",
        Tool::Rebar3 => r"(?i)^RUN\b.*\b(rebar3\b[^;&]*\b(release|tar)|make (rel|release|prod))\b",
        Tool::ErlangMk => r"(?i)^RUN\b(.*[;&])?\s*(\w+=\S*\s+)*make\b",
        Tool::Gleam => r"(?i)^RUN\b.*\bgleam (export|build)\b",
    });
    let installs = regex(
        r"(?i)^RUN\b.*(\b(install|add)\s([^;&]*\s)?(erlang|esl-erlang|elixir|gleam)\b|\b(asdf|mise|kerl) )|^COPY\b.*/bin/gleam\b",
    );
    let stages = stages(dockerfile);
    let building = stages.iter().position(|stage| stage.steps.iter().any(|step| builds.is_match(step)));
    let mut at =
        building.ok_or_else(|| format!("none of its stages builds a release with {}", tool.name()))?;
    loop {
        let Stage { base, steps, .. } = &stages[at];
        if base.contains('$') {
            return Err(format!("the base image {base} has an ARG without a default"));
        }
        if steps.iter().any(|step| installs.is_match(step)) {
            return Err("it installs the toolchain itself, so its base image lacks it".to_owned());
        }
        match stages[..at].iter().rposition(|earlier| earlier.name.eq_ignore_ascii_case(base)) {
            Some(earlier) => at = earlier,
            None => return Ok(base.clone()),
        }
    }
}

/// The Debian packages that the build needs, and those of the last stage, which runs the app. It leaves out what any
/// host or builder has.
pub(crate) fn packages(dockerfile: &str) -> [Vec<String>; 2] {
    let install =
        Regex::new(r"\bapt(?:-get)?\s+(?:-\S+\s+)*install\s+([^;&|]+)").expect("the pattern is a constant");
    let installed_by = |stages: &[Stage]| {
        let lists = stages.iter().flat_map(|stage| &stage.steps).flat_map(|step| install.captures_iter(step));
        let words =
            lists.filter_map(|groups| groups.get(1)).flat_map(|list| list.as_str().split_whitespace());
        let names = words.map(|word| word.split_once('=').map_or(word, |(name, _)| name));
        let own =
            BTreeSet::from_iter(names.filter(|name| check_package(name).is_ok() && !ORDINARY.contains(name)));
        Vec::from_iter(own.into_iter().map(str::to_owned))
    };
    let stages = stages(dockerfile);
    let (building, running) = stages.split_at(stages.len().saturating_sub(1));
    [installed_by(building), installed_by(running)]
}

fn stages(dockerfile: &str) -> Vec<Stage> {
    let lines = dockerfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let text = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
    let (mut arguments, mut stages) = (BTreeMap::new(), Vec::<Stage>::new());
    for line in text.lines() {
        let words = Vec::from_iter(line.split_whitespace().filter(|word| !word.starts_with("--")));
        match (&words[..], stages.last_mut()) {
            ([keyword, base, rest @ ..], _) if keyword.eq_ignore_ascii_case("FROM") => stages.push(Stage {
                name: rest.get(1).copied().unwrap_or_default().to_owned(),
                base: expanded(base, &arguments),
                steps: Vec::new(),
            }),
            // Only those before the first stage apply to FROM.
            ([keyword, all @ ..], None) if keyword.eq_ignore_ascii_case("ARG") => {
                for (name, default) in all.iter().filter_map(|one| one.split_once('=')) {
                    arguments.insert(name, expanded(default, &arguments));
                }
            }
            // Instructions are in capitals by convention, so any other line belongs to a here-document.
            ([first, ..], Some(stage))
                if first.chars().any(char::is_lowercase) && !["run", "copy"].contains(first) =>
            {
                stage.steps.push(format!("RUN {}", words.join(" ")));
            }
            (_, Some(stage)) => stage.steps.push(words.join(" ")),
            (_, None) => {}
        }
    }
    stages
}

/// Expands the variables in a word. A variable without a value stays as it is.
fn expanded(word: &str, arguments: &BTreeMap<&str, String>) -> String {
    let variable = Regex::new(r"\$(?:(\w+)|\{(\w+)(?::?-([^}]*))?\})").expect("the pattern is a constant");
    let value = |groups: &Captures<'_>| {
        let name = groups.get(1).or(groups.get(2)).map_or("", |name| name.as_str());
        let set = arguments.get(name).map(String::as_str).filter(|value| !value.is_empty());
        set.or(groups.get(3).map(|default| default.as_str())).unwrap_or(&groups[0]).to_owned()
    };
    variable.replace_all(word.trim_matches(['"', '\'']), value).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_is_the_base_of_the_stage_that_builds() {
        let dockerfile = r#"
            ARG ELIXIR=1.18.4 OTP='27.3'
            ARG BUILDER="hexpm/elixir:${ELIXIR}-erlang-$OTP-debian-${DEBIAN:-bookworm}"
            FROM node:22 AS assets
            RUN npm ci
            from --platform=$BUILDPLATFORM ${BUILDER} as Base
            ARG OTP=28
            RUN apt-get update && apt-get install -y build-essential git
            FROM base AS build
            RUN mix do compile \
              # with a comment
              + release
            FROM debian:bookworm
        "#;
        assert_eq!(image(dockerfile, Tool::Mix).unwrap(), "hexpm/elixir:1.18.4-erlang-27.3-debian-bookworm");
        assert_eq!(image("FROM erlang:27\nRUN rebar3 as prod tar", Tool::Rebar3).unwrap(), "erlang:27");
        assert_eq!(image("FROM erlang:27\nRUN cd app && V=1 make", Tool::ErlangMk).unwrap(), "erlang:27");
    }

    #[test]
    fn an_image_that_cannot_build_for_the_hosts_is_explained() {
        for (start, reason) in [
            ("ARG BASE\nFROM ${BASE}", "${BASE} has an ARG without a default"),
            ("FROM elixir:1.18-alpine", "musl"),
            (
                "FROM debian AS base\nRUN apt-get install -y git \\\n elixir\nFROM base",
                "installs the toolchain",
            ),
            ("", "none of its stages"),
        ] {
            let error = image(&format!("{start}\nRUN mix release"), Tool::Mix).unwrap_err();
            assert!(error.contains(reason), "{start}: {error}");
        }
    }
}

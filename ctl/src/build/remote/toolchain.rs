//! Judges a toolchain on the builder before the build: by the project's requirements, and by the hosts' C library.

use crate::output::human::version_numbers as numbers;
use crate::project::Build;
use crate::project::versions::{Versions, Wanted};
use relupd_core::{Message, message};
use std::path::Path;

/// Prints what `Toolchain` reads. It ends the script that follows it if git is missing.
pub(super) const PROBE: &str = include_str!("probe.sh");

/// The output of `PROBE`.
pub(super) struct Toolchain<'a>(pub(super) &'a str);

/// What a build asks of its toolchain.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// The build tool's program, unless the project has its own command.
    pub(super) program: Option<&'static str>,
    pub(super) versions: Wanted,
    /// The name and the version of glibc of each node that may run the app.
    pub(super) c_libraries: Vec<(String, String)>,
}

impl Needs {
    pub(crate) fn of(project: &Path, build: &Build, c_libraries: Vec<(String, String)>) -> Self {
        Self { program: build.program(project), versions: Wanted::by_all_files(project, build), c_libraries }
    }
}

impl Toolchain<'_> {
    pub(super) fn versions(&self) -> Versions {
        Versions::of_probe(self.0)
    }

    /// Set if the project names other versions.
    pub(super) fn warning(&self, needs: &Needs, image: Option<&str>) -> Option<Message> {
        needs.versions.difference(&self.versions(), &source(image), remedy(image))
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// Why a build would fail, or its release would not run. Without an image, the toolchain is the builder's own.
    pub(super) fn problem(&self, needs: &Needs, image: Option<&str>) -> Option<Message> {
        let source = source(image);
        let choose = remedy(image);
        let Some(glibc) = self.values("glibc").next() else {
            return Some(message!(
                "{source} does not use glibc, so its releases do not run on the hosts";
                hint: "{choose}"
            ));
        };
        let oldest = needs.c_libraries.iter().min_by_key(|(_, version)| numbers(version));
        if let Some((node, own)) = oldest.filter(|(_, own)| numbers(own) < numbers(glibc)) {
            return Some(message!(
                "{source} has glibc {glibc}, but {node} has {own}, so the release would not run there";
                hint: "{choose}"
            ));
        }
        // No distribution that relupd supports has this library.
        if self.0.contains("libcrypto.so.1") {
            return Some(message!(
                "the Erlang of {source} needs OpenSSL 1, which the hosts do not have";
                hint: "{choose}"
            ));
        }
        let has = |program: &&str| self.values("program").any(|found| found == *program);
        let missing = ["git"].into_iter().chain(needs.program).find(|program| !has(program));
        if let Some(program) = missing.or_else(|| self.values("otp").next().is_none().then_some("erl")) {
            let problem = message!("{source} has no {program}");
            return Some(problem.with_hint(match image {
                Some(_) => "choose another `image` in [build], or add the program to its `packages`",
                None if program == "gleam" => {
                    "set `image` in [build] to one with Gleam and Erlang, based on Debian"
                }
                None => "run `relupctl setup`, or set `image` in [build] to one that has it",
            }));
        }
        let versions = self.versions();
        let (required, found) = needs.versions.unmet(&versions)?;
        Some(message!("the project needs {required}, but {source} has {found}"; hint: "{choose}"))
    }
}

const fn remedy(image: Option<&str>) -> &'static str {
    match image {
        Some(_) => {
            "remove `image` from [build], and run `relupctl setup`, which chooses a toolchain that fits"
        }
        None => "run `relupctl setup`, which chooses a toolchain that fits",
    }
}

fn source(image: Option<&str>) -> String {
    image.map_or_else(|| "the builder".to_owned(), |image| format!("image {image}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOKWORM: &str = "glibc 2.36\notp 25\nelixir 1.14.0\nprogram git\nprogram mix\n";

    fn needs(file: &str, text: &str) -> Needs {
        let project = tempfile::tempdir().unwrap();
        std::fs::write(project.path().join(file), text).unwrap();
        let hosts = [("new", "2.41"), ("old", "2.36")].map(|(node, glibc)| (node.into(), glibc.into()));
        Needs::of(project.path(), &Build::default(), hosts.into())
    }

    fn problem(toolchain: &str, needs: &Needs, image: Option<&str>) -> String {
        Toolchain(toolchain).problem(needs, image).map(|problem| problem.text).unwrap_or_default()
    }

    #[test]
    fn a_toolchain_that_is_too_old_for_the_project_is_named() {
        for (text, expected) in [
            ("elixir: \"~> 1.9\"", ""),
            ("# elixir: \"~> 1.18\"\nelixir: \">= 1.14.0\"", ""),
            ("elixir: \"~> 1.15\"", "the project needs Elixir 1.15 or newer, but the builder has 1.14.0"),
            (
                "@elixir_requirement \"~> 1.18.1\"",
                "the project needs Elixir 1.18.1 or newer, but the builder has 1.14.0",
            ),
        ] {
            assert_eq!(problem(BOOKWORM, &needs("mix.exs", text), None), expected);
        }
        let erlang = needs("rebar.config", "{minimum_otp_vsn, \"27\"}.");
        assert_eq!(problem(BOOKWORM, &erlang, None), "the builder has no rebar3");
        assert_eq!(
            problem(&format!("{BOOKWORM}program rebar3"), &erlang, Some("erlang:25")),
            "the project needs OTP 27 or newer, but image erlang:25 has 25"
        );
    }

    #[test]
    fn an_image_that_has_fallen_behind_the_dockerfile_is_reported() {
        let project = tempfile::tempdir().unwrap();
        std::fs::write(project.path().join("mix.exs"), "").unwrap();
        std::fs::write(project.path().join("Dockerfile"), "FROM elixir:1.19\nRUN mix release").unwrap();
        let build = Build { image: Some("elixir:1.14".to_owned()), ..Build::default() };
        let warning = Toolchain(BOOKWORM)
            .warning(&Needs::of(project.path(), &build, Vec::new()), build.image.as_deref());
        assert!(warning.unwrap().text.contains("names Elixir 1.19 in Dockerfile"));
    }

    #[test]
    fn the_c_library_must_not_be_newer_than_that_of_any_host() {
        let needs = needs("mix.exs", "");
        assert_eq!(problem(&BOOKWORM.replace("2.36", "2.9"), &needs, Some("a")), "");
        assert_eq!(
            problem(&BOOKWORM.replace("2.36", "2.41"), &needs, Some("a")),
            "image a has glibc 2.41, but old has 2.36, so the release would not run there"
        );
        assert!(problem("glibc 2.31\n\tlibcrypto.so.1.1 => /lib", &needs, Some("a")).contains("OpenSSL 1"));
        assert!(problem("otp 27\n", &needs, Some("a")).contains("does not use glibc"));
    }
}

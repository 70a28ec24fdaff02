//! Chooses the builder's toolchain: one with the versions that the project names, whose releases run on the hosts.

use super::images::{self, ELIXIR, ERLANG};
use super::node::Node;
use crate::build::remote::{Needs, try_toolchain};
use crate::connection::Session;
use crate::error::{Context as _, describe};
use crate::hosts::facts::Facts;
use crate::output::human::version_numbers as numbers;
use crate::project::tool::Tool;
use crate::project::versions::{Versions, Wanted};
use crate::project::{Build, Project};
use crate::ssh::Host;
use relupd_core::{Message, message};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The distributions with OpenSSL 3, and their glibc.
const GLIBC: [(&str, &str); 4] = [
    ("ubuntu-jammy", "2.35"),
    ("debian-bookworm", "2.36"),
    ("ubuntu-noble", "2.39"),
    ("debian-trixie", "2.41"),
];

/// Elixir and OTP in each distribution. A new server has no package lists to ask.
const PACKAGED: [(&str, &str, &str); 3] = [
    ("debian-bookworm", "1.14.0", "25.2.3"),
    ("ubuntu-noble", "1.14.0", "25.3.2.8"),
    ("debian-trixie", "1.18.3", "27.3.4"),
];

/// For an Erlang project that names none.
const USUAL_OTP: &str = "27";

pub(crate) struct Toolchain {
    project: Project,
    environment: Option<String>,
    directory: PathBuf,
    /// With the chosen image.
    pub(crate) build: Build,
    /// Whether the spec has yet to get that image.
    pub(crate) is_new: bool,
    /// The host with the oldest C library.
    oldest: Node,
}

impl Toolchain {
    /// `hosts` are those that run the app.
    pub(crate) async fn choose(
        (project, environment): (&Project, Option<&str>),
        build: &Build,
        builder: &Node,
        hosts: &[&Node],
    ) -> anyhow::Result<Self> {
        let oldest =
            hosts.iter().copied().min_by_key(|node| numbers(&node.facts.build.glibc)).unwrap_or(builder);
        let directory = Tool::around(project.directory())
            .map_or_else(|_| project.directory().to_owned(), |(_, found)| found);
        let wanted = Wanted::of(&directory, build);
        let is_outdated = |image: &str| is_from_hexpm(image) && !wanted.accepts(&Versions::of_image(image));
        let fits = match &build.image {
            Some(image) => may_fit(image, &oldest.facts),
            None => own_fits(&wanted, &builder.facts, &oldest.facts),
        };
        let mut chosen = Self {
            project: project.clone(),
            environment: environment.map(str::to_owned),
            directory,
            build: build.clone(),
            is_new: false,
            oldest: oldest.clone(),
        };
        let better = if !fits {
            chosen.find_image().await?
        } else if build.image.as_deref().is_some_and(is_outdated) {
            // The user may have settled for this image because there is no better one. Each build then warns.
            chosen.find_image().await.unwrap_or_default()
        } else {
            None
        };
        if let Some(image) = better {
            chosen.build.image = Some(image);
            chosen.is_new = true;
        }
        Ok(chosen)
    }

    /// Runs the toolchain on the builder. Only then does a new image go into the spec.
    pub(crate) async fn prove(&self, builder: &Host, session: &Session) -> anyhow::Result<()> {
        let c_library = (self.oldest.name.clone(), self.oldest.facts.build.glibc.clone());
        let needs = Needs::of(&self.directory, &self.build, vec![c_library]);
        let versions = match try_toolchain(builder, &self.build, &needs, &self.directory, session).await {
            Ok(versions) => versions,
            Err(error) => return Err(self.with_alternative(describe(&error)).await.into()),
        };
        session.format.progress(&format!("{builder}: builds with {versions}"));
        if self.is_new
            && let Some(image) = self.build.image.as_ref()
        {
            self.project.set_image(self.environment.as_deref(), image)?;
            session
                .format
                .progress(&format!("wrote the image to {}; commit that change", self.project.path.display()));
        }
        Ok(())
    }

    async fn with_alternative(&self, problem: Message) -> Message {
        match self.find_image().await {
            Ok(Some(other)) if self.build.image.as_ref() != Some(&other) => {
                problem.with_hint(format!("or write `image = \"{other}\"` in [build]"))
            }
            // Choosing again would give the same image.
            _ if self.is_new => Message::from(problem.text).with_hint(format!(
                "check that the builder reaches Docker Hub, GitHub and the mirrors of {}, or set `image` in [build] to another one like {}",
                self.oldest.facts.system,
                self.build.image.as_deref().unwrap_or_default()
            )),
            _ => problem,
        }
    }

    /// `None` if setup knows no images for the project's tool.
    async fn find_image(&self) -> anyhow::Result<Option<String>> {
        let mut wanted = Wanted::of(&self.directory, &self.build);
        wanted.named = wanted.named.or(Versions::of_image(self.build.image.as_deref().unwrap_or_default()));
        match self.build.tool_in(&self.directory) {
            Some(Tool::Mix) => {
                // Where the project names nothing, production should match what its developer runs.
                let preferred = installed_here(&self.directory).series();
                self.search(ELIXIR, &wanted, preferred).await.map(Some)
            }
            // The official images would not do, because each version of OTP is based on only one version of Debian.
            Some(Tool::Rebar3 | Tool::ErlangMk) => {
                // A version manager may name an Elixir too, which these images do not have.
                wanted.named.elixir = None;
                self.search(ERLANG, &wanted, usual_erlang(&wanted)).await.map(Some)
            }
            Some(Tool::Gleam) | None => Ok(None),
        }
    }

    /// `preferred` applies to the versions that the project does not name.
    async fn search(&self, repository: &str, wanted: &Wanted, preferred: Versions) -> anyhow::Result<String> {
        let Facts { system, architecture, build, .. } = &self.oldest.facts;
        let named = &wanted.named;
        let example = example_image(repository, named, &build.distribution);
        let by_hand = format!(
            "find an image like {example} at https://bob.hex.pm/docker, and set `image` in [build] to it"
        );
        let request = format!(
            "or ask for an image like {example} at https://bob.hex.pm/request, and run `relupctl setup` once it is built"
        );
        let best = async |versions: &Versions| {
            let found = images::search(repository, versions, &build.distribution, architecture).await;
            let found = found.with_context(
                || message!("the project needs an image to build for {system}"; hint: "{by_hand}"),
            )?;
            anyhow::Ok(found.into_iter().find(|image| wanted.unmet(&Versions::of_image(image)).is_none()))
        };
        for versions in [named.clone().or(preferred), named.clone()] {
            if let Some(image) = best(&versions).await? {
                return Ok(image);
            }
        }
        let asked = named.clone().or(wanted.oldest.clone());
        for similar in [named.series(), Versions::default()] {
            if let Some(image) = best(&similar).await? {
                let refusal = message!(
                    "no image for {system} has {asked}, which the project names";
                    hint: "name {} instead, or write `image = \"{image}\"` in [build]", Versions::of_image(&image)
                );
                return Err(refusal.with_hint(request).into());
            }
        }
        let refusal = message!("no image for {system} has {asked}"; hint: "{by_hand}");
        Err(refusal.with_hint(request).into())
    }
}

/// The usual OTP, unless the project requires a newer one.
fn usual_erlang(wanted: &Wanted) -> Versions {
    let newer = wanted.oldest.otp.as_deref().filter(|oldest| numbers(oldest) > numbers(USUAL_OTP));
    Versions { elixir: None, otp: Some(newer.unwrap_or(USUAL_OTP).to_owned()) }
}

/// The name of an image, with placeholders for what is unknown.
fn example_image(repository: &str, named: &Versions, distribution: &str) -> String {
    let otp = named.otp.as_deref().unwrap_or("OTP");
    if repository == ERLANG {
        return format!("{repository}:{otp}-{distribution}-DATE");
    }
    let elixir = named.elixir.as_deref().unwrap_or("ELIXIR");
    format!("{repository}:{elixir}-erlang-{otp}-{distribution}-DATE")
}

fn is_from_hexpm(image: &str) -> bool {
    let name = image.trim_start_matches("docker.io/").split_once(':');
    name.is_some_and(|(repository, _)| [ELIXIR, ERLANG].contains(&repository))
}

/// Only the names of hexpm's images show their distribution. Any other image has to be tried.
fn may_fit(image: &str, host: &Facts) -> bool {
    let is_based_on = |distribution: &str| image.contains(&format!("-{distribution}-"));
    !is_from_hexpm(image)
        || is_based_on(&host.build.distribution)
        || GLIBC
            .iter()
            .any(|(other, glibc)| is_based_on(other) && numbers(glibc) <= numbers(&host.build.glibc))
}

/// Whether the builder's own toolchain, or else its distribution's, suits the project and the host.
fn own_fits(wanted: &Wanted, builder: &Facts, host: &Facts) -> bool {
    let packaged = PACKAGED.iter().find(|(distribution, ..)| *distribution == builder.build.distribution);
    let packaged = packaged
        .map(|(_, elixir, otp)| Versions { elixir: Some((*elixir).into()), otp: Some((*otp).into()) });
    let own = builder.build.toolchain.clone().or(packaged.unwrap_or_default());
    let takes_any = wanted.named.is_empty() && wanted.oldest.is_empty();
    numbers(&builder.build.glibc) <= numbers(&host.build.glibc)
        && (takes_any || (!own.is_empty() && wanted.accepts(&own)))
}

fn installed_here(project: &Path) -> Versions {
    let script = r#"IO.puts("elixir #{System.version()}\notp #{System.otp_release()}")"#;
    // Elixir need not be installed here. The versions are then unknown.
    let ran = Command::new("elixir").args(["-e", script]).current_dir(project).stdin(Stdio::null()).output();
    Versions::of_probe(&String::from_utf8_lossy(&ran.map(|ran| ran.stdout).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::versions::tests::wanted;

    /// Debian 12, Ubuntu 24.04, Debian 13 and Ubuntu 26.04.
    fn hosts() -> [Facts; 4] {
        [GLIBC[1], GLIBC[2], GLIBC[3], ("ubuntu-resolute", "2.43")].map(|(distribution, glibc)| {
            let mut facts = Facts::default();
            facts.build.distribution = distribution.to_owned();
            facts.build.glibc = glibc.to_owned();
            facts
        })
    }

    #[test]
    fn an_image_is_replaced_only_if_its_name_shows_that_it_cannot_work() {
        let fits = |image| hosts().map(|host| may_fit(image, &host));
        assert_eq!(
            fits("docker.io/hexpm/elixir:1.18.4-erlang-27.3-debian-trixie-20260101-slim"),
            [false, false, true, true]
        );
        assert_eq!(fits("hexpm/elixir:1.14.5-erlang-25.3-debian-bullseye-20230227-slim"), [false; 4]);
        assert_eq!(fits("hexpm/erlang:28.1-ubuntu-noble-20260101"), [false, true, true, true]);
        assert_eq!(fits("elixir:1.18"), [true; 4]);
    }

    #[test]
    fn an_erlang_project_gets_the_usual_otp_unless_it_requires_a_newer_one() {
        for (oldest, expected) in [("25", "OTP 27"), ("28", "OTP 28")] {
            let config = format!("{{minimum_otp_vsn, \"{oldest}\"}}.");
            assert_eq!(usual_erlang(&wanted(&[("rebar.config", config.as_str())])).to_string(), expected);
        }
    }

    #[test]
    fn a_hint_names_an_image_for_the_distribution_of_the_hosts() {
        let named = Versions::of_probe("otp 28.1");
        assert_eq!(example_image(ERLANG, &named, "ubuntu-noble"), "hexpm/erlang:28.1-ubuntu-noble-DATE");
        assert_eq!(
            example_image(ELIXIR, &named, "debian-bookworm"),
            "hexpm/elixir:ELIXIR-erlang-28.1-debian-bookworm-DATE"
        );
    }

    #[test]
    fn a_distributions_packages_are_used_only_if_they_are_known_to_fit() {
        let fits = |file| hosts().map(|host| own_fits(&wanted(&[file]), &host, &host));
        assert_eq!(fits(("mix.exs", "")), [true; 4]);
        assert_eq!(fits(("mix.exs", "elixir: \"~> 1.17\"")), [false, false, true, false]);
        assert_eq!(fits((".tool-versions", "elixir 1.18.4")), [false; 4]);
        assert!(!own_fits(&wanted(&[]), &hosts()[2], &hosts()[0]));
    }
}

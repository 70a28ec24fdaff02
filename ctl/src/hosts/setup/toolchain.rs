//! Chooses the builder's toolchain: one with the versions that the project names, whose releases run on the hosts.

use super::images::{self, REPOSITORY};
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
use relupd_core::{Message, bail, message};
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

/// For an Erlang project that names none. Its official image is based on Debian 12, so it suits all hosts.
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
                "check that the builder reaches the registry and Debian's mirrors, or set `image` in [build] to one that is based on {}",
                self.oldest.facts.system
            )),
            _ => problem,
        }
    }

    /// `None` if setup knows no images for the project's tool.
    async fn find_image(&self) -> anyhow::Result<Option<String>> {
        let mut wanted = Wanted::of(&self.directory, &self.build);
        wanted.named = wanted.named.or(Versions::of_image(self.build.image.as_deref().unwrap_or_default()));
        match self.build.tool_in(&self.directory) {
            Some(Tool::Mix) => self.find_elixir(&wanted).await.map(Some),
            // Unlike hexpm's, the official images have rebar3.
            Some(Tool::Rebar3 | Tool::ErlangMk) => {
                let newer = wanted.oldest.otp.filter(|oldest| numbers(oldest) > numbers(USUAL_OTP));
                Ok(Some(format!(
                    "erlang:{}-slim",
                    wanted.named.otp.or(newer).as_deref().unwrap_or(USUAL_OTP)
                )))
            }
            Some(Tool::Gleam) | None => Ok(None),
        }
    }

    async fn find_elixir(&self, wanted: &Wanted) -> anyhow::Result<String> {
        let Facts { system, architecture, build, .. } = &self.oldest.facts;
        let named = &wanted.named;
        let by_hand = format!(
            "find a tag like {}-erlang-{}-{}-DATE at https://bob.hex.pm/docker, and write `image = \"{REPOSITORY}:TAG\"` in [build]",
            named.elixir.as_deref().unwrap_or("ELIXIR"),
            named.otp.as_deref().unwrap_or("OTP"),
            build.distribution
        );
        let best = async |versions: &Versions| {
            let found = images::search(versions, &build.distribution, architecture).await;
            let found = found.with_context(
                || message!("the project needs an image to build for {system}"; hint: "{by_hand}"),
            )?;
            anyhow::Ok(found.into_iter().find(|image| wanted.unmet(&Versions::of_image(image)).is_none()))
        };
        // Where the project names nothing, production should match what its developer runs.
        for versions in [named.clone().or(installed_here(&self.directory).series()), named.clone()] {
            if let Some(image) = best(&versions).await? {
                return Ok(image);
            }
        }
        let asked = named.clone().or(wanted.oldest.clone());
        for similar in [named.series(), Versions::default()] {
            if let Some(image) = best(&similar).await? {
                bail!(
                    "no image for {system} has {asked}, which the project names";
                    hint: "name {} instead, or write `image = \"{image}\"` in [build]", Versions::of_image(&image)
                );
            }
        }
        bail!("no image for {system} has {asked}"; hint: "{by_hand}")
    }
}

fn is_from_hexpm(image: &str) -> bool {
    image.trim_start_matches("docker.io/").starts_with(&format!("{REPOSITORY}:"))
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
        assert_eq!(fits("elixir:1.18"), [true; 4]);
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

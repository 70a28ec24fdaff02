//! The user's project, and the image that can build it.

use super::user::{DOMAIN, User};
use super::world::World;
use crate::checkout::{GREETING, SPEC};
use crate::hosts::rig::image::Suite;
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::setup::server::Downloads;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use toml::Table;

/// What `init` writes for Phoenix, but cannot know about the sample.
const SAMPLE_KEYS: &str = r#"upgrade = { restart = "overlap", bake = "0s" }"#;

/// Erlang's scripts contain the directory that it was installed in.
const RELOCATE: &str = "[ ! -d usr/local/lib/erlang ] || (cd usr/local/lib/erlang && ./Install -cross -minimal /usr/local/lib/erlang)";

const OTP_VERSION: &str =
    r#"cat "$(erl -noshell -eval 'io:put_chars(code:root_dir()), halt().')"/releases/*/OTP_VERSION"#;

#[derive(Clone, Debug, clap::Args)]
pub struct OwnProject {
    /// Deploy this git repository instead of the sample; it must contain its dependencies
    #[arg(long, value_name = "DIRECTORY", requires = "text")]
    project: Option<PathBuf>,
    /// Words on the project's front page, which the scene changes
    #[arg(long, value_name = "WORDS", default_value = "Good morning")]
    pub(super) text: String,
    /// Use the Elixir that is installed in this directory, with its Erlang if it has one, on the laptop and in the image
    #[arg(long, value_name = "DIRECTORY")]
    elixir: Option<PathBuf>,
}

impl OwnProject {
    /// Leaves a committed project with a spec.
    pub(super) async fn prepare(
        &self,
        world: &World<'_>,
        user: &User,
        suite: Suite,
        downloads: &Downloads,
    ) -> anyhow::Result<()> {
        let checkout = &user.laptop.checkout;
        let toolchain = self.publish_image(world, user, suite, downloads).await?;
        if let Some(project) = &self.project {
            user.shell(&format!(
                "find . -mindepth 1 -delete; cp -a '{}'/. .",
                project.canonicalize()?.display()
            ))
            .await?;
        } else {
            checkout.write("lib/server.ex", include_str!("../../../rig/developer/server.ex"))?;
            checkout.write(
                GREETING,
                &format!("defmodule Hello.Greeting do\n  def release, do: {:?}\nend\n", self.text),
            )?;
            checkout.edit("mix.exs", ":sasl", ":sasl, :ssl")?;
            // Like Phoenix's, it names a distribution that may be newer than the hosts'.
            checkout.write(
                "Dockerfile",
                &format!("FROM hexpm/elixir:{toolchain}-ubuntu-resolute-20260101\nRUN mix release\n"),
            )?;
            checkout.commit("Serve HTTP").await?;
        }
        user.run(0, "init", &["relupctl setup"]).await?;
        let mut spec: Table = fs::read_to_string(checkout.directory.join(SPEC))?.parse()?;
        let https = format!("{{ accept_terms = true, directory = '{}' }}", TestCa::url());
        add_keys(&mut spec, &format!("proxy = {{ domains = ['{DOMAIN}'], https = {https} }}"))?;
        if self.project.is_none() {
            add_keys(&mut spec, SAMPLE_KEYS)?;
        }
        checkout.write(SPEC, &spec.to_string())?;
        user.shell(&format!("git add {SPEC}")).await?;
        user.commit("Add the spec").await
    }

    /// Returns the start of the image's tag.
    async fn publish_image(
        &self,
        world: &World<'_>,
        user: &User,
        suite: Suite,
        downloads: &Downloads,
    ) -> anyhow::Result<String> {
        let [mut elixir, mut otp] = downloads.versions()?;
        let mut layer = String::new();
        if let Some(directory) = &self.elixir {
            let directory = directory.canonicalize()?.display().to_string();
            layer = format!(
                "mkdir -p usr/local; cp -r '{directory}/bin' '{directory}/lib' usr/local\n{RELOCATE}"
            );
            elixir = user
                .shell(&format!("ln -s '{directory}'/bin/* ~/.local/bin; elixir --short-version"))
                .await?;
            otp = user.shell(OTP_VERSION).await?;
        }
        let toolchain = format!("{elixir}-erlang-{otp}");
        let tag = format!("{toolchain}-debian-{}-20260101-slim", suite.name());
        world.server.publish(&tag, &layer)?;
        let index = json!({ "total": 1, "tags": [{ "repo": "hexpm/elixir", "tag": tag, "archs": ["amd64", "arm64"] }] });
        fs::write(world.server.root.join("index"), index.to_string())?;
        Ok(toolchain)
    }
}

fn add_keys(spec: &mut Table, lines: &str) -> anyhow::Result<()> {
    crate::checkout::merge(spec, lines.parse()?);
    Ok(())
}

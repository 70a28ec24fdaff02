//! Deploys from a laptop without Erlang, which builds on one of the hosts: with its distribution's toolchain, and with an
//! image's.

mod sandbox;

use super::laptop::{Laptop, public};
use super::server::{Downloads, LOGIN, Server};
use super::{PASSWORD, add_sudo_user, prepare};
use crate::checkout::{GREETING, SPEC, Visitor, quick_spec};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::report::Show;
use anyhow::ensure;

const PORT: u16 = 7000;

struct Scene<'a> {
    hosts: &'a ContainerHosts,
    laptop: Laptop,
    server: Server,
}

/// On three bare hosts.
pub async fn play(hosts: &ContainerHosts, downloads: &Downloads, show: Show) -> anyhow::Result<()> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    let server = Server::start(downloads, hosts.directory().join("served")).await?;
    if !hosts.has_debian_lists {
        for host in hosts.all() {
            host.write("/etc/apt/sources.list", &server.apt_source())?;
        }
    }
    let scene = Scene { hosts, laptop: prepare(hosts).await?, server };
    let hide = "for directory in /usr/lib/erlang /usr/lib/elixir; do mount -t tmpfs none $directory; done";
    scene.laptop.checkout.shell(&format!("{hide}; ! command -v erl; ! command -v mix")).await?;
    add_sudo_user(hosts, 2, "").await?;

    scene.offer().await?;
    show.confirmed("setup offers a builder to a laptop without Erlang, and --yes does not accept the offer");
    scene.with_distribution().await?;
    show.confirmed("the distribution's Elixir builds incrementally, and is refused if it is too old");
    scene.sees_nothing("").await?;
    scene.is_limited().await?;
    show.confirmed("a build sees neither relupd nor the app, has limits, and ends with Ctrl-C");
    let image = scene.with_image().await?;
    show.confirmed(
        "rootless buildah unpacks an image, which builds in the same sandbox; a newer glibc is refused",
    );
    scene.private_dependency(&image).await?;
    show.confirmed("a private dependency is fetched, and its credentials are nowhere on the host");
    scene.day_to_day(&image).await?;
    show.confirmed("packages, one-off commands, relative paths, log searches and labels work under systemd");
    Ok(())
}

impl Scene<'_> {
    fn builder(&self) -> &ContainerHost {
        &self.hosts.all()[2]
    }

    fn with_build(&self, lines: &str) -> anyhow::Result<()> {
        self.laptop.checkout.write(SPEC, &format!("{}[build]\n{lines}\n", quick_spec("", PORT)))
    }

    async fn expect_greeting(&self, start: &str) -> anyhow::Result<()> {
        for host in self.hosts.all() {
            let greeting = Visitor::connect((host.cluster_address(), PORT).into()).await?.visit().await?;
            ensure!(greeting.starts_with(start), "{} responds with {greeting:?}", host.name());
        }
        Ok(())
    }

    /// Runs setup as a user who needs a password for sudo on the builder.
    async fn set_up(&self, arguments: &str, questions: &[&str]) -> anyhow::Result<String> {
        let mut terminal = self.laptop.terminal(self.hosts.relupctl(), &format!("setup {arguments}"))?;
        terminal.answer("sudo password for", &format!("{PASSWORD}\n")).await?;
        for question in questions {
            terminal.answer(question, "y\n").await?;
        }
        terminal.end(0).await
    }

    async fn offer(&self) -> anyhow::Result<()> {
        self.with_build("")?;
        let builder = format!("ada@{}", public(3));
        let shown =
            self.set_up(&format!("--yes root@{} root@{} {builder}", public(1), public(2)), &[]).await?;
        ensure!(
            shown.contains("it has no mix") && shown.contains(&format!("--builder {builder}")),
            "{shown}"
        );
        ensure!(self.builder().run(&["id", "relupd-build"]).await.is_err(), "--yes made a builder");
        self.laptop.says(1, "deploy --yes", &["mix is not installed", "relupctl setup"]).await?;
        self.set_up("", &[&format!("Build on {builder}? [y/N] "), "Continue? [y/N] "]).await?;
        ensure!(
            !self.builder().run(&["ss", "-ltn"]).await?.contains(":4369 "),
            "epmd listens on the builder"
        );
        let again = self.set_up("", &[]).await?;
        ensure!(again.contains("nothing to do"), "{again}");
        Ok(())
    }

    async fn with_distribution(&self) -> anyhow::Result<()> {
        let (laptop, checkout) = (&self.laptop, &self.laptop.checkout);
        laptop.says(0, "deploy --yes", &["with mix on ada@", "completed"]).await?;
        self.expect_greeting("Hello").await?;
        checkout.edit(GREETING, "Hello,", "Welcome,")?;
        laptop.says(0, "deploy --yes --hot --verbose", &["Compiling 1 file", "completed"]).await?;

        checkout.edit(GREETING, "Welcome,", "#{missing()},")?;
        laptop.says(1, "deploy --yes", &["undefined function missing/0", "nothing was deployed"]).await?;
        checkout.edit(GREETING, "#{missing()},", "Howdy,")?;
        checkout.edit("mix.exs", "app: :hello,", "app: :hello, elixir: \"~> 1.99\",")?;
        laptop.says(1, "deploy --yes", &["needs Elixir 1.99 or newer, but the builder has 1."]).await?;
        checkout.shell("git checkout mix.exs").await?;
        self.expect_greeting("Welcome").await
    }

    /// Returns the line of `[build]` that names the image.
    async fn with_image(&self) -> anyhow::Result<String> {
        let name = self.server.publish("usual", "")?;
        let image = format!("image = '{name}'");
        self.with_build(&image)?;
        self.laptop.says(1, "deploy --yes", &["buildah is missing"]).await?;
        self.server.be_registry_of(self.builder()).await?;
        let shown = self.set_up("--yes", &[]).await?;
        ensure!(shown.contains("pulling") && shown.contains("builds with Elixir 1."), "{shown}");
        self.laptop.says(0, "deploy --yes", &["completed"]).await?;
        self.expect_greeting("Howdy").await?;
        let shown = self.sees_nothing(&image).await?;
        ensure!(shown.contains("origin: the image's own") && !shown.contains("pulling"), "{shown}");

        self.with_build(&image.replace("usual", "absent"))?;
        self.laptop.says(1, "deploy --yes", &["cannot prepare image"]).await?;
        let newer = "mkdir -p usr/local/bin; printf '#!/bin/sh\\necho glibc 9.9\\n' >usr/local/bin/getconf
                     chmod +x usr/local/bin/getconf";
        self.with_build(&format!("image = '{}'", self.server.publish("newer", newer)?))?;
        self.laptop.says(1, "deploy --yes", &["cannot build", "has glibc 9.9, but n"]).await?;
        Ok(image)
    }

    async fn private_dependency(&self, image: &str) -> anyhow::Result<()> {
        let (checkout, address) = (&self.laptop.checkout, self.server.address);
        let library = format!(
            r#"mkdir ~/words; cd ~/words; git init -q
            echo 'defmodule Words.MixProject do use Mix.Project; def project, do: [app: :words, version: "1.0.0"] end' >mix.exs
            git add .; git -c user.name=Developer -c user.email=developer@example.com commit -qm Begin
            git clone -q --bare . '{0}'; git -C '{0}' update-server-info"#,
            self.server.root.join("private/words.git").display()
        );
        checkout.shell(&library).await?;
        let dependency =
            format!("app: :hello, deps: [{{:words, git: \"git@{}:private/words.git\"}}],", address.ip());
        checkout.edit("mix.exs", "app: :hello,", &dependency)?;
        self.with_build(&format!("{image}\nsecrets = ['GIT_CREDENTIALS']"))?;
        self.laptop.says(1, "deploy --yes", &["needs the variable GIT_CREDENTIALS"]).await?;
        let mut deploy = checkout.command("deploy --yes --verbose");
        let output = deploy.env("GIT_CREDENTIALS", format!("http://{LOGIN}@{address}")).output().await?;
        let shown = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && shown.contains("Generated words app"), "{shown}");

        let token = LOGIN.split_once(':').map_or(LOGIN, |(_, token)| token);
        let search = "grep -rlF \"$0\" /var/cache/relupd-build/homes /var/log /run /tmp /opt 2>/dev/null
                      journalctl | grep -F \"$0\"; true";
        let found = self.builder().run(&["sh", "-c", search, token]).await?;
        ensure!(found.trim().is_empty(), "the token is on the builder: {found}");
        ensure!(!checkout.shell("cat ~/ssh.log").await?.contains(token), "the token was an argument of ssh");
        checkout.shell("git checkout mix.exs").await.map(drop)
    }

    async fn day_to_day(&self, image: &str) -> anyhow::Result<()> {
        let laptop = &self.laptop;
        let spec = format!("{}[build]\n{image}\n", quick_spec("packages = ['libyaml-0-2']", PORT));
        laptop.checkout.write(SPEC, &spec)?;
        laptop.says(1, "deploy --yes", &["libyaml-0-2", "n1", "relupctl setup"]).await?;
        let shown = self.set_up("--yes", &[]).await?;
        ensure!(shown.contains("installed libyaml-0-2"), "{shown}");
        laptop.says(0, "deploy --yes", &["completed"]).await?;

        laptop.says(0, "operator deny admin console", &[]).await?;
        laptop.says(1, "run eval :ok", &["no console access"]).await?;
        laptop.says(0, "operator allow admin console", &[]).await?;
        let expression = "IO.puts(elem(System.cmd(~s(whoami),[]),0));System.halt(7)";
        laptop.says(7, &format!("run --node n2 eval {expression}"), &["hello\n"]).await?;
        for (text, method) in [("first", "--restart"), ("second", "--hot")] {
            laptop
                .checkout
                .shell(&format!("mkdir -p rel/overlays/doc; echo {text} >rel/overlays/doc/help"))
                .await?;
            laptop.says(0, &format!("deploy --yes {method}"), &["completed"]).await?;
            laptop.says(0, "app rpc File.read!(~s(doc/help))", &[text]).await?;
        }
        laptop.says(0, "logs --since 1h --grep Started", &["n3", "systemd: Started"]).await?;
        laptop.says(0, "node label n2 role=worker", &[]).await?;
        laptop.says(0, "node show n2", &["role=worker"]).await.map(drop)
    }
}

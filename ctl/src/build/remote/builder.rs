//! The cluster's builder: a host that runs each command of a build in a sandbox, with its own toolchain or an image's.

use super::login::Login;
use super::snapshot::with_input;
use super::toolchain::{Needs, PROBE, Toolchain};
use crate::build::step::Step;
use crate::project::Build;
use crate::ssh::posix::{self, with_arguments};
use crate::ssh::{self, Host};
use relupd_core::{bail, message};
use relupd_release::Digest;
use std::process::{Output, Stdio};
use std::time::Duration;

/// Setup allows a login other than root to run only this program through sudo.
const AS_ROOT: &str = r#"set -- /usr/lib/relupd/builder "$@"
[ -x "$1" ] || { echo 'this host is not a builder' >&2; exit 1; }
[ "$(id -u)" = 0 ] || set -- sudo -n "$@"
exec "$@""#;

const PULL: &str = include_str!("pull.sh");

pub(super) const PREAMBLE: &str = include_str!("preamble.sh");

pub(super) struct Builder<'a> {
    pub(super) build: &'a Build,
    pub(super) needs: &'a Needs,
    /// A digest that stands for the checkout.
    pub(super) project: &'a str,
}

impl Builder<'_> {
    /// Prepares and checks the toolchain. Then runs `script` with it, and returns the output.
    pub(super) async fn open<'h>(
        &self,
        host: &'h Host,
        script: &str,
        step: &Step,
        timeout: Option<Duration>,
    ) -> anyhow::Result<(Login<'h>, String)> {
        let (login, status) = Login::open(host, (&self.action("status", ""), ""), step, timeout).await?;
        let status = output_of(&status, host)?;
        if status.lines().any(|line| line.ends_with("busy")) {
            step.note(format!("note: waiting for another build on {host}"));
        }
        let is_ready = status.lines().any(|line| line.ends_with("ready"));
        if !is_ready && let Some(image) = self.build.image.as_deref() {
            step.note(format!("note: pulling {image}, which happens only once"));
            let arguments =
                Vec::from_iter([image].into_iter().chain(self.build.packages.iter().map(|one| &**one)));
            let mut pull = login.command(&self.action("pull", "cat >pull.sh && sh pull.sh"));
            let script = with_arguments(PULL, &arguments);
            pull.stdin(with_input(|input| Ok(input.write_all(script.as_bytes())?))?);
            pull.stdout(Stdio::null());
            step.run(pull).await.map_err(|error| {
                message!(
                    "cannot prepare image {image}: {error}";
                    hint: "check `image` and `packages` in [build], and that {host} reaches their servers"
                )
            })?;
        }
        let probed = login.output(&self.sandboxed("sh -s"), &format!("{PROBE}{script}")).await?;
        let output = output_of(&probed, host)?;
        let image = self.build.image.as_deref();
        if let Some(problem) = Toolchain(&output).problem(self.needs, image) {
            return Err(problem.context("cannot build").into());
        }
        if let Some(warning) = Toolchain(&output).warning(self.needs, image) {
            step.note(warning);
        }
        Ok((login, output))
    }

    /// The remote command that runs `command` in the sandbox.
    pub(super) fn sandboxed(&self, command: &str) -> String {
        self.action("run", command)
    }

    fn action(&self, action: &str, command: &str) -> String {
        // Each toolchain has its own copy of the project, so that nothing that another one compiled is reused.
        let toolchain = self.build.image.as_ref().map_or_else(
            || "host".to_owned(),
            |image| Digest::of(format!("{image} {}", self.build.packages.join(" ")).as_bytes()).short(),
        );
        posix::command(AS_ROOT, &[action, &toolchain, self.project, command])
    }
}

fn output_of(ran: &Output, host: &Host) -> anyhow::Result<String> {
    if !ran.status.success() {
        bail!(
            "cannot use the builder {host}: {}", ssh::last_lines(&ran.stderr);
            hint: "run `relupctl setup` to repair it, or `relupctl setup --builder HOST` to build on another host"
        );
    }
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}

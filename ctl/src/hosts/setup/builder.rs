//! Decides whether one of the hosts builds for this machine, which one, and what it needs for that.

use super::node::Node;
use crate::files;
use crate::output::human::version_numbers;
use crate::project::Build;
use crate::project::tool::Tool;
use crate::ssh::Host;
use relupd_core::{Message, bail, message};

pub(crate) const SCRIPT: &str = include_str!("../scripts/builder.sh");

/// What decides whether this machine's releases run on the hosts.
#[derive(Clone, Debug)]
pub(crate) struct Laptop {
    system: &'static str,
    /// Debian's name for it.
    architecture: &'static str,
    glibc: Option<&'static str>,
    /// The project's build tool, if it is not installed.
    missing: Option<&'static str>,
}

impl Laptop {
    pub(crate) fn inspect(program: Option<&'static str>) -> Self {
        Self {
            system: std::env::consts::OS,
            architecture: match std::env::consts::ARCH {
                "x86_64" => "amd64",
                "aarch64" => "arm64",
                other => other,
            },
            glibc: relupd_sys::program::glibc(),
            missing: program.filter(|program| !files::is_on_path(program)),
        }
    }

    /// Why it cannot build for these nodes.
    pub(crate) fn obstacle(&self, nodes: &[Node]) -> Option<String> {
        let hosts = &nodes.first()?.facts.architecture;
        let oldest =
            nodes.iter().map(|node| &node.facts.build.glibc).min_by_key(|glibc| version_numbers(glibc))?;
        Some(match (self.glibc, self.missing) {
            _ if self.system != "linux" => "it does not run Linux".to_owned(),
            _ if self.architecture != hosts => format!("it is {}, and they are {hosts}", self.architecture),
            (_, Some(program)) => format!("it has no {program}"),
            (Some(own), None) if !oldest.is_empty() && version_numbers(own) > version_numbers(oldest) => {
                format!("it has glibc {own}, and they have {oldest}")
            }
            _ => return None,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// This machine builds.
    Nobody,
    Use(Host),
    /// A build runs its dependencies' code on that server, so the user has to agree.
    Offer {
        host: Host,
        obstacle: String,
    },
}

/// `named` is from the command line, and `current` from the context.
pub(crate) fn choose(
    nodes: &[Node],
    named: Option<&Host>,
    current: Option<&Host>,
    obstacle: Option<String>,
) -> anyhow::Result<Choice> {
    if let Some(named) = named {
        let Some(node) = nodes.iter().find(|node| node.host == *named || node.name == named.to_string())
        else {
            let hosts = Vec::from_iter(nodes.iter().map(|node| node.host.to_string())).join(", ");
            bail!("the builder {named} is not among the hosts that can be set up"; hint: "choose from {hosts}");
        };
        return Ok(Choice::Use(node.host.clone()));
    }
    let best = nodes.iter().max_by_key(|node| (node.facts.build.is_builder, node.facts.build.memory_kb));
    Ok(match (current, obstacle.zip(best)) {
        (Some(current), _) => Choice::Use(current.clone()),
        (None, Some((obstacle, best))) => Choice::Offer { host: best.host.clone(), obstacle },
        (None, None) => Choice::Nobody,
    })
}

pub(crate) fn question(host: &Host, obstacle: &str) -> String {
    format!(
        "This machine cannot build for the hosts: {obstacle}.\n\
         A host can do it, in a sandbox. Builds then run the code of your dependencies on that server.\n\
         Build on {host}? [y/N] "
    )
}

pub(crate) fn without_builder(host: &Host, obstacle: &str) -> Message {
    message!(
        "this machine cannot build for the hosts: {obstacle}";
        hint: "run `relupctl setup --builder {host}` to build on that host, or set `host` in [build]"
    )
}

/// What the builder itself needs. The packages for an image are installed in the image.
pub(crate) fn packages(build: &Build, tool: Option<Tool>) -> Vec<String> {
    if build.image.is_some() {
        // On Debian 13, buildah asks for netavark, although its package accepts an alternative.
        return ["buildah", "ca-certificates", "netavark"].map(str::to_owned).into();
    }
    let of_tool = match tool {
        Some(Tool::Mix) => Some("elixir"),
        Some(Tool::Rebar3) => Some("rebar3"),
        // Debian has no Gleam, and erlang.mk needs only make.
        Some(Tool::ErlangMk | Tool::Gleam) | None => None,
    };
    let always = ["build-essential", "ca-certificates", "erlang-dev", "erlang-nox", "git"];
    always.into_iter().chain(of_tool).map(str::to_owned).chain(build.packages.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::facts::{BuildFacts, Facts};

    fn node(name: &str, glibc: &str, memory_kb: u64, is_builder: bool) -> Node {
        let build = BuildFacts {
            glibc: glibc.into(),
            memory_kb,
            is_builder,
            is_allowed: false,
            ..BuildFacts::default()
        };
        let facts = Facts { architecture: "amd64".into(), build, ..Facts::default() };
        Node::new(host(name), name.into(), ([10, 0, 0, 1], 7400).into(), Default::default(), facts)
    }

    fn host(name: &str) -> Host {
        format!("root@{name}").parse().unwrap()
    }

    #[test]
    fn a_laptop_builds_only_what_the_oldest_host_can_run() {
        let nodes = [node("a", "2.41", 1, false), node("b", "2.36", 1, false)];
        let same = Laptop { system: "linux", architecture: "amd64", glibc: Some("2.9"), missing: None };
        assert_eq!(same.obstacle(&nodes), None);
        for (laptop, expected) in [
            (Laptop { system: "macos", ..same.clone() }, "it does not run Linux"),
            (Laptop { architecture: "arm64", ..same.clone() }, "it is arm64, and they are amd64"),
            (Laptop { missing: Some("mix"), ..same.clone() }, "it has no mix"),
            (Laptop { glibc: Some("2.39"), ..same }, "it has glibc 2.39, and they have 2.36"),
        ] {
            assert_eq!(laptop.obstacle(&nodes).unwrap(), expected);
        }
    }

    #[test]
    fn no_host_becomes_a_builder_unasked() {
        let mut nodes = [node("a", "2.36", 2, false), node("b", "2.36", 1, false)];
        let why = || Some("why".to_owned());
        assert_eq!(choose(&nodes, None, None, None).unwrap(), Choice::Nobody);
        let offer = Choice::Offer { host: host("a"), obstacle: "why".into() };
        assert_eq!(choose(&nodes, None, None, why()).unwrap(), offer);
        assert_eq!(choose(&nodes, None, Some(&host("down")), why()).unwrap(), Choice::Use(host("down")));
        let by_name = "b".parse().unwrap();
        assert_eq!(choose(&nodes, Some(&by_name), Some(&host("a")), None).unwrap(), Choice::Use(host("b")));
        assert!(choose(&nodes, Some(&host("c")), None, None).is_err());
        nodes[1].facts.build.is_builder = true;
        let offer = Choice::Offer { host: host("b"), obstacle: "why".into() };
        assert_eq!(choose(&nodes, None, None, why()).unwrap(), offer);
        assert_eq!(choose(&nodes, None, None, None).unwrap(), Choice::Nobody);
    }
}

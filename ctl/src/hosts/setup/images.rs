//! Searches the Hex team's index of container images. They exist for each Elixir, OTP and distribution, but their tags
//! end in a date that cannot be guessed.

use crate::error::Context as _;
use crate::output::human::version_numbers as numbers;
use crate::project::versions::Versions;
use crate::ssh::last_lines;
use relupd_core::ensure;
use serde::Deserialize;
use std::process::Stdio;
use tokio::process::Command;

pub(crate) const ELIXIR: &str = "hexpm/elixir";

/// These images lack rebar3, so the builder adds it when it pulls one.
pub(crate) const ERLANG: &str = "hexpm/erlang";

const INDEX: &str = "https://bob.hex.pm/api/docker";

/// Names a mirror of the index.
const INDEX_VARIABLE: &str = "RELUPCTL_IMAGE_INDEX";

/// The index lists the newest images first, and each new version of a distribution repeats all current toolchains.
const MAX_TAGS: usize = 1000;

#[derive(Deserialize)]
struct Page {
    tags: Vec<Tag>,
    total: usize,
}

#[derive(Deserialize)]
struct Tag {
    repo: String,
    tag: String,
    archs: Vec<String>,
}

/// The images with these versions for a distribution such as `debian-bookworm`, the best one first.
pub(crate) async fn search(
    repository: &str,
    versions: &Versions,
    distribution: &str,
    architecture: &str,
) -> anyhow::Result<Vec<String>> {
    let (system, codename) = distribution.split_once('-').unwrap_or_default();
    let mut filters = vec![
        format!("repo={repository}"),
        format!("os={system}"),
        format!("os_version={codename}-"),
        format!("arch={architecture}"),
    ];
    filters.extend(versions.elixir.iter().map(|version| format!("elixir_version={version}")));
    filters.extend(versions.otp.iter().map(|version| format!("erlang_version={version}")));
    let index = std::env::var(INDEX_VARIABLE).unwrap_or_else(|_| INDEX.to_owned());
    let mut tags = Vec::new();
    loop {
        let page =
            fetch(&index, &filters, tags.len()).await.with_context(|| format!("cannot search {index}"))?;
        let is_empty = page.tags.is_empty();
        tags.extend(page.tags);
        if is_empty || tags.len() >= page.total.min(MAX_TAGS) {
            return Ok(ranked(tags, repository, versions, distribution, architecture));
        }
    }
}

/// curl knows this machine's proxy and CAs.
async fn fetch(index: &str, filters: &[String], offset: usize) -> anyhow::Result<Page> {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail",
        "--location",
        "--compressed",
        "--max-time",
        "60",
        "--get",
    ]);
    for filter in filters.iter().chain([&format!("offset={offset}")]) {
        curl.args(["--data-urlencode", filter]);
    }
    curl.args(["--url", index]).stdin(Stdio::null()).kill_on_drop(true);
    let output = curl.output().await.context("cannot run curl")?;
    ensure!(output.status.success(), "{}", last_lines(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The index matches only prefixes, so its results are filtered again.
fn ranked(
    tags: Vec<Tag>,
    repository: &str,
    versions: &Versions,
    distribution: &str,
    architecture: &str,
) -> Vec<String> {
    let is_usable = |Tag { repo, tag, archs }: &Tag| {
        repo == repository
            && archs.iter().any(|one| one == architecture)
            && tag.contains(&format!("-{distribution}-"))
            && tag.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c))
            && (!tag.contains("-rc") || versions.to_string().contains("-rc"))
    };
    let mut images =
        Vec::from_iter(tags.into_iter().filter(is_usable).map(|one| format!("{repository}:{}", one.tag)));
    images.retain(|image| versions.allows(&Versions::of_image(image)));
    images.sort_by_cached_key(|image| {
        let Versions { elixir, otp } = Versions::of_image(image);
        let is_exact = otp == versions.otp;
        (
            is_exact,
            elixir.as_deref().map(numbers),
            otp.as_deref().map(numbers),
            image.ends_with("-slim"),
            image.clone(),
        )
    });
    images.reverse();
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exact_version_wins_and_otherwise_the_newest_stable_one() {
        let best = |wanted: &str| {
            let tags = [
                "1.9.4-erlang-27.3-debian-bookworm-20260101-slim",
                "1.18.4-erlang-27.3-debian-bookworm-20250101-slim",
                "1.18.4-erlang-27.3.4-debian-bookworm-20260101",
                "1.18.4-erlang-27.3.4-debian-bookworm-20260101-slim",
                "1.19.0-rc.1-erlang-28.0-debian-bookworm-20260101-slim",
                "1.19.0-erlang-28.0-debian-trixie-20260101-slim",
            ];
            let tags =
                tags.map(|tag| Tag { repo: ELIXIR.into(), tag: tag.into(), archs: vec!["amd64".into()] });
            ranked(tags.into(), ELIXIR, &Versions::of_probe(wanted), "debian-bookworm", "amd64")
                .into_iter()
                .next()
        };
        assert_eq!(best("").unwrap(), "hexpm/elixir:1.18.4-erlang-27.3.4-debian-bookworm-20260101-slim");
        assert_eq!(
            best("otp 27.3").unwrap(),
            "hexpm/elixir:1.18.4-erlang-27.3-debian-bookworm-20250101-slim"
        );
        assert_eq!(best("elixir 1.1"), None);
    }

    #[test]
    fn an_erlang_image_is_based_on_the_distribution_of_the_hosts() {
        let best = |wanted: &str, distribution: &str| {
            let tags = [
                "28.1-debian-bookworm-20260101-slim",
                "28.5.0.1-debian-bookworm-20260101-slim",
                "28.5.0.2-debian-trixie-20260101-slim",
                "29.0-rc1-debian-bookworm-20260101-slim",
                "29.0.1-ubuntu-noble-20260101",
            ];
            let tags =
                tags.map(|tag| Tag { repo: ERLANG.into(), tag: tag.into(), archs: vec!["amd64".into()] });
            ranked(tags.into(), ERLANG, &Versions::of_probe(wanted), distribution, "amd64").into_iter().next()
        };
        assert_eq!(
            best("otp 28", "debian-bookworm").unwrap(),
            "hexpm/erlang:28.5.0.1-debian-bookworm-20260101-slim"
        );
        assert_eq!(best("otp 29", "ubuntu-noble").unwrap(), "hexpm/erlang:29.0.1-ubuntu-noble-20260101");
        assert_eq!(best("otp 29", "debian-bookworm"), None);
    }
}

//! Keeps a generated cookie the same across deploys, and notices when a project changes its own. VMs connect only if their
//! cookies are equal, and a VM reads its cookie only when it starts.

use super::push::{Offer, available_manifest, fetch_files, read_file};
use crate::connection::Session;
use crate::project::git::Git;
use crate::project::tool::{COOKIE_PREFIX, Tool, code_of};
use relupd_core::checks::cookie::{CookieFiles, VARIABLES, comes_from_release, has_plain_distribution};
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;
use relupd_release::Digest;
use relupd_release::manifest::{COOKIE, EntryKind, Manifest};
use std::collections::BTreeSet;
use std::path::Path;

/// `mix release` generates 32 bytes in base 32, or in its first versions 40 bytes in base 64.
const GENERATED_LENGTH: u64 = 56;

/// Who chose the cookie of a build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Generated,
    /// It looks generated, and there is no project to ask.
    Unknown,
    Project,
}

impl Origin {
    /// A project often pins a cookie that was once generated, so its form alone does not tell. A project that has stopped
    /// setting one since the `deployed` commit has changed it too. `has_own_recipe` is whether relupctl chose the build's
    /// commands, which write a cookie that only the project replaces.
    pub(crate) fn of(
        offer: &Offer,
        directory: &Path,
        deployed: Option<&v1::Commit>,
        has_own_recipe: bool,
    ) -> Self {
        let Some(cookie) = offer.cookie.as_deref().filter(|cookie| looks_generated(cookie)) else {
            return Self::Project;
        };
        let is_from_recipe = cookie.starts_with(COOKIE_PREFIX.as_bytes());
        let Ok((_, project)) = Tool::around(directory) else {
            return if is_from_recipe { Self::Generated } else { Self::Unknown };
        };
        let code = code_of(&project.join("mix.exs"));
        let is_replaced = has_own_recipe && !is_from_recipe && !code.contains("rand_bytes");
        if is_replaced || code.contains(&*String::from_utf8_lossy(cookie)) {
            return Self::Project;
        }
        let is_set = sets_cookie(&code) || project.join("rel/overlays").join(COOKIE).exists();
        let earlier = || deployed.and_then(|commit| Git(&project).show(&commit.id, "mix.exs"));
        let is_chosen =
            if is_set { !is_from_recipe } else { earlier().is_some_and(|code| sets_cookie(&code)) };
        if is_chosen { Self::Project } else { Self::Generated }
    }
}

fn sets_cookie(mix_exs: &str) -> bool {
    mix_exs.match_indices("cookie:").any(|(at, _)| {
        let is_key = !mix_exs[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let value = mix_exs[at..].split(',').next().unwrap_or_default();
        let is_comment =
            mix_exs[..at].rsplit('\n').next().is_some_and(|line| line.trim_start().starts_with('#'));
        is_key && !is_comment && !value.contains("rand_bytes")
    })
}

fn looks_generated(cookie: &[u8]) -> bool {
    let codes = [data_encoding::BASE32, data_encoding::BASE64URL];
    cookie.len() as u64 == GENERATED_LENGTH
        && cookie.ends_with(b"==")
        && codes.iter().any(|code| code.decode(cookie).is_ok())
}

pub(crate) fn digest(manifest: &Manifest) -> Option<Digest> {
    match manifest.entry(COOKIE)?.kind {
        EntryKind::File { digest, .. } => Some(digest),
        EntryKind::Symlink { .. } | EntryKind::Directory => None,
    }
}

/// The build with the cookie of `earlier`, if both were generated.
pub(crate) fn carried_over(origin: Origin, earlier: &Manifest, build: &Manifest) -> anyhow::Result<Manifest> {
    let kept =
        earlier.entry(COOKIE).filter(|kept| origin != Origin::Project && kept.size() == GENERATED_LENGTH);
    let entries =
        build.entries().iter().map(|entry| kept.filter(|kept| kept.path == entry.path).unwrap_or(entry));
    Ok(Manifest::new(build.name().clone(), build.version().clone(), entries.cloned().collect())?)
}

/// Whether a node runs a release with another cookie than `next`, and the VMs use it.
pub(crate) async fn changes(
    session: &Session,
    spec: &AppSpec,
    app: Option<&v1::App>,
    next: &v1::Release,
) -> anyhow::Result<bool> {
    let instances = app.iter().flat_map(|app| &app.instances);
    let mut running = BTreeSet::from_iter(instances.map(|instance| instance.settled.as_str()));
    running.retain(|version| !version.is_empty() && *version != next.version);
    if running.is_empty() || !comes_from_release(spec) {
        return Ok(false);
    }
    let Some(new) = available_manifest(session, &next.name, &next.version).await? else { return Ok(false) };
    for version in running {
        if let Some(old) = available_manifest(session, &next.name, version).await?
            && differs(session, &old, &new).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn differs(session: &Session, old: &Manifest, new: &Manifest) -> anyhow::Result<bool> {
    if CookieFiles::of(old) == CookieFiles::of(new) {
        return Ok(false);
    }
    let setting = async |manifest: &Manifest| {
        fetch_files(session, manifest).await?;
        let files = CookieFiles::of(manifest);
        let mut texts = Vec::new();
        for file in &files.start_files {
            texts.push(String::from_utf8_lossy(&read_file(session, *file).await?).into_owned());
        }
        anyhow::Ok(files.fingerprint(&texts))
    };
    Ok(setting(old).await? != setting(new).await?)
}

/// What follows from a new cookie in the release or among the spec's `changed_keys`.
pub(crate) fn warning(spec: &AppSpec, is_in_release: bool, changed_keys: &[String]) -> Option<String> {
    let mut variables = changed_keys.iter().filter_map(|key| key.strip_prefix("environment."));
    let is_in_spec = variables.any(|name| VARIABLES.contains(&name));
    ((is_in_release || is_in_spec) && has_plain_distribution(spec)).then(|| {
        "the cookie changes, so every VM restarts; until the last one has, old and new VMs cannot connect with it"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_mix_generates_looks_generated() {
        assert!(looks_generated(data_encoding::BASE32.encode(&[7; 32]).as_bytes()));
        assert!(looks_generated(data_encoding::BASE64URL.encode(&[251; 40]).as_bytes()));
        for own in ["first".to_owned(), "A".repeat(56), data_encoding::BASE32.encode(&[7; 37])] {
            assert!(!looks_generated(own.as_bytes()), "{own}");
        }
    }

    #[test]
    fn a_project_sets_its_cookie_unless_it_draws_one_for_each_build() {
        assert!(sets_cookie("releases: [shop: [cookie: \"first\", quiet: true]]"));
        assert!(sets_cookie("shop: [\n cookie:\n System.fetch_env!(\"COOKIE\")]"));
        assert!(!sets_cookie("shop: [cookie: Base.encode32(:crypto.strong_rand_bytes(32))]"));
        assert!(!sets_cookie("applications: [fortune_cookie: :load], deps: [{:cookie, \"1.0\"}]"));
    }
}

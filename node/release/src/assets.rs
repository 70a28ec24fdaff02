//! Decides which static files a release takes from its neighbors in a rollout, so that a page of one release finds its
//! stylesheets and scripts on a host that runs another.

use crate::manifest::{EntryKind, Manifest, MemberPath};
use std::collections::BTreeMap;

const STATIC: &str = "priv/static/";

/// The endings of a file and of its compressed copies, which web servers send in its place.
const ENCODINGS: [&str; 4] = [".gz", ".br", ".zst", ""];

/// A digested file of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asset<'m> {
    application: &'m str,
    /// Relative to the application's directory.
    pub name: &'m str,
    pub path: &'m MemberPath,
}

/// The files under `priv/static` that have a content hash in their name.
pub fn digested(manifest: &Manifest) -> impl Iterator<Item = Asset<'_>> {
    manifest.below("lib/").filter_map(|(path, entry)| {
        let (directory, name) = path.split_once('/')?;
        let is_asset = matches!(entry.kind, EntryKind::File { .. }) && has_hash(name.strip_prefix(STATIC)?);
        is_asset.then_some(Asset { application: directory.split_once('-')?.0, name, path: &entry.path })
    })
}

/// For each of the release's directories in `lib`, the assets to add, each with the index of its neighbor. Only the
/// neighbors' own files count, so no file is passed on from release to release.
#[must_use]
pub fn to_share<'m>(
    release: &'m Manifest,
    neighbors: &[&'m Manifest],
) -> BTreeMap<&'m str, Vec<(usize, Asset<'m>)>> {
    let directories = release.below("lib/").filter_map(|(path, _)| path.split_once('/'));
    let mut shared: BTreeMap<_, _> = directories.map(|(directory, _)| (directory, Vec::new())).collect();
    for (index, neighbor) in neighbors.iter().enumerate() {
        for asset in digested(neighbor) {
            for (directory, assets) in &mut shared {
                if directory.split_once('-').is_some_and(|(application, _)| application == asset.application)
                    && !is_taken(release, &format!("lib/{directory}/{}", uncompressed(asset.name)))
                {
                    assets.push((index, asset));
                }
            }
        }
    }
    shared
}

/// Whether the release has this file in any encoding, or a file or link in place of one of its directories.
fn is_taken(release: &Manifest, path: &str) -> bool {
    let mut above = path.match_indices('/').filter_map(|(at, _)| release.entry(&path[..at]));
    ENCODINGS.iter().any(|ending| release.entry(&format!("{path}{ending}")).is_some())
        || above.any(|entry| entry.kind != EntryKind::Directory)
}

fn uncompressed(path: &str) -> &str {
    ENCODINGS.iter().find_map(|ending| path.strip_suffix(ending)).unwrap_or(path)
}

/// Every digested name in Phoenix's `cache_manifest.json` has 32 hex digits, so that file need not be read. The hashes of
/// esbuild, Vite and webpack may be as short as a word, so they only count where bundlers write.
fn has_hash(path: &str) -> bool {
    let path = uncompressed(path);
    let is_bundled = path.split('/').any(|part| part == "assets")
        || [".js", ".mjs", ".css", ".map"].iter().any(|ending| path.ends_with(ending));
    let name = path.rsplit('/').next().unwrap_or(path);
    let starts = name.match_indices(['-', '.']).map(|(at, _)| &name[at + 1..]);
    let mut words = starts.filter_map(|rest| rest.split('.').next());
    words.any(|word| (word.len() >= 20 && is_hex(word)) || (is_bundled && is_short_hash(word)))
}

fn is_hex(word: &str) -> bool {
    word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Rejects what reads as a date, a word or two words: `20240131`, `Regular2`, `SemiBold`.
fn is_short_hash(word: &str) -> bool {
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    if is_hex(word) {
        return word.len() >= 8 && (1..word.len()).contains(&digits);
    }
    let inner_capitals = word.bytes().skip(1).filter(u8::is_ascii_uppercase).count();
    word.len() == 8
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        && (inner_capitals > 1 || (inner_capitals == 1 && digits > 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Digest;
    use crate::manifest::{LinkTarget, ManifestEntry, Mode};

    /// A path that ends in `@` is a link.
    fn manifest(paths: &[&str]) -> Manifest {
        let entry = |text: &&str| {
            let path: MemberPath = text.trim_end_matches('@').parse().unwrap();
            let kind = match text.ends_with('@') {
                true => EntryKind::Symlink { target: LinkTarget::new(&path, "elsewhere").unwrap() },
                false => EntryKind::File { mode: Mode::from_bits(0o644), size: 0, digest: Digest::of(b"") },
            };
            ManifestEntry { path, kind }
        };
        let entries = paths.iter().chain(&["releases/1/shop.rel"]).map(entry).collect();
        Manifest::new("shop".parse().unwrap(), "1".parse().unwrap(), entries).unwrap()
    }

    fn added(release: &[&str], neighbor: &[&str]) -> Vec<String> {
        let (release, neighbor) = (manifest(release), manifest(neighbor));
        let mut added = Vec::new();
        for (directory, assets) in to_share(&release, &[&neighbor]) {
            added.extend(assets.iter().map(|(_, asset)| format!("{directory}/{}", asset.name)));
        }
        added
    }

    #[test]
    fn only_a_name_with_a_content_hash_is_digested() {
        for path in [
            "images/logo-06a11be1f2cdde2c851763d00bdd2e80.svg",
            "assets/app.js-06a11be1f2cdde2c851763d00bdd2e80.map.zst",
            "LICENSE-06a11be1f2cdde2c851763d00bdd2e80.gz",
            "js/chunk-5FQ2ZK7W.js.br",
            "assets/index-Bx-3_aQz.js",
            "assets/inter-DiwrgT1a.woff2",
            "main.3f2a9c1b.chunk.css",
        ] {
            assert!(has_hash(path), "{path}");
        }
        for path in [
            "cache_manifest.json",
            "assets/app.css.gz",
            "assets/app-settings.js",
            "assets/Inter-SemiBold.woff2",
            "assets/export-20240131.csv",
            "assets/jquery-3.7.1.min.js",
            "photo-IMG_1234.jpg",
            "a-06a11be1f2cdde2c851763d00bdd2e80/app.js",
        ] {
            assert!(!has_hash(path), "{path}");
        }
    }

    #[test]
    fn an_application_gets_the_digested_files_of_its_other_version() {
        let neighbor = [
            "lib/shop-1/priv/static/app-1111aaaa.css",
            "lib/shop-1/priv/static/app-1111aaaa.css.gz",
            "lib/shop-1/priv/static/link-1111aaaa.css@",
            "lib/shop-1/priv/static/robots.txt",
            "lib/shop-1/priv/private-1111aaaa.css",
            "lib/gone-1/priv/static/gone-1111aaaa.css",
        ];
        assert_eq!(
            added(&["lib/shop-2-rc/ebin/shop.app", "lib/shop_web-2/ebin/shop_web.app"], &neighbor),
            ["shop-2-rc/priv/static/app-1111aaaa.css", "shop-2-rc/priv/static/app-1111aaaa.css.gz"]
        );
    }

    #[test]
    fn nothing_replaces_or_shadows_what_the_release_has() {
        let neighbor = ["lib/shop-1/priv/static/a-1111aaaa.css", "lib/shop-1/priv/static/a-1111aaaa.css.br"];
        for own in ["priv/static/a-1111aaaa.css", "priv/static/a-1111aaaa.css.gz", "priv/static@", "priv"] {
            assert!(added(&[&format!("lib/shop-2/{own}")], &neighbor).is_empty(), "{own}");
        }
    }
}

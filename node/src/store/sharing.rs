//! Shares the unchanged files of a new release with the installed one, as hard links. A VM needs every release that it
//! has run, so copies would fill the disk of a host that is only upgraded hot.

use relupd_core::ids::Digest;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_sys::fail_point;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The files that a new tree may link to. The default has none.
#[derive(Default)]
pub struct SharedFiles {
    /// Each is used once, so that the files of one release stay independent of each other.
    paths: HashMap<Digest, Vec<PathBuf>>,
    is_read_only: bool,
}

impl SharedFiles {
    /// `is_read_only` is whether the app has its own user, and so cannot write to its release.
    #[must_use]
    pub fn of(tree: &Path, manifest: &Manifest, is_read_only: bool) -> Self {
        let mut shared = Self { paths: HashMap::new(), is_read_only };
        shared.add(tree, manifest, |path| is_read_only || !is_static_asset(path));
        shared
    }

    /// A new release that can write to its files may overwrite a static asset and then fail. That must not damage the
    /// installed release, which it rolls back to, so it shares static assets only with the release before that one.
    pub fn add_static_assets(&mut self, earlier_tree: &Path, manifest: &Manifest) {
        self.add(earlier_tree, manifest, is_static_asset);
    }

    fn add(&mut self, tree: &Path, manifest: &Manifest, is_wanted: impl Fn(&str) -> bool) {
        for entry in manifest.entries().iter().rev().filter(|entry| is_wanted(entry.path.as_str())) {
            if let Some((digest, _)) = self.sharable(entry) {
                self.paths.entry(digest).or_default().push(entry.path.below(tree));
            }
        }
    }

    /// A write would change the file in every release that shares it. So configuration is never shared, and an app that
    /// could write to its release shares only code and static assets, which its build produces. Returns the digest and
    /// the mode.
    fn sharable(&self, entry: &ManifestEntry) -> Option<(Digest, u32)> {
        let EntryKind::File { digest, mode, .. } = entry.kind else { return None };
        let path = entry.path.as_str();
        let is_code = path.starts_with("erts-") || path.ends_with(".beam");
        let is_safe = is_code || is_static_asset(path) || (self.is_read_only && path.starts_with("lib/"));
        // Others must be able to read it, because its group may be that of the app's former user.
        let is_public = mode.bits() & 0o026 == 0o004;
        (is_safe && is_public).then_some((digest, mode.bits()))
    }

    /// Returns whether `path` is now a verified link. Otherwise it does not exist.
    pub(super) fn link(&mut self, entry: &ManifestEntry, path: &Path) -> io::Result<bool> {
        let Some((digest, mode)) = self.sharable(entry) else { return Ok(false) };
        let Some(source) = self.paths.get_mut(&digest).and_then(Vec::pop) else { return Ok(false) };
        fail_point::file("create", Path::new("staging/file"))?;
        if fs::hard_link(source, path).is_err() {
            return Ok(false);
        }
        // The source may be damaged, or be the app's own file in a writable directory.
        let found = fs::symlink_metadata(path)?;
        let is_intact = found.is_file()
            && found.uid() == rustix::process::geteuid().as_raw()
            && found.mode() & 0o7777 == mode
            && File::open(path).and_then(Digest::of_reader).is_ok_and(|content| content == digest);
        if !is_intact {
            fs::remove_file(path)?;
        }
        Ok(is_intact)
    }
}

fn is_static_asset(path: &str) -> bool {
    let in_application = path.strip_prefix("lib/").and_then(|rest| rest.split_once('/'));
    in_application.is_some_and(|(_, name)| name.starts_with("priv/static/"))
}

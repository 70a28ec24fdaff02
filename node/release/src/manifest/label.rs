//! Gives a build another version without changing any of its files. The manifest has the new version, and one more entry:
//! the link `releases/NEW` to the directory of the version that it was built as.

use super::{COOKIE, EntryKind, LinkTarget, Manifest, ManifestEntry, ManifestError, MemberPath};
use crate::ids::{Digest, ReleaseVersion};

impl Manifest {
    /// The version in the release's own files.
    #[must_use]
    pub fn built_as(&self) -> ReleaseVersion {
        let target = self.label().and_then(|entry| match &entry.kind {
            EntryKind::Symlink { target } => target.as_str().parse().ok(),
            EntryKind::File { .. } | EntryKind::Directory => None,
        });
        target.unwrap_or_else(|| self.version.clone())
    }

    /// The link, if the release has another version than it was built as.
    #[must_use]
    pub fn label(&self) -> Option<&ManifestEntry> {
        let entry = self.entry(&format!("releases/{}", self.version));
        entry.filter(|entry| matches!(entry.kind, EntryKind::Symlink { .. }))
    }

    /// The same files as this version.
    pub fn with_version(&self, version: &ReleaseVersion) -> Result<Self, ManifestError> {
        let (built_as, mut entries) = (self.built_as(), Vec::from_iter(self.shipped().cloned()));
        if *version != built_as {
            let path: MemberPath = format!("releases/{version}")
                .parse()
                .map_err(|source| ManifestError::Path { line: 0, source })?;
            let target = LinkTarget::new(&path, built_as.as_str())
                .map_err(|source| ManifestError::Link { line: 0, source })?;
            entries.push(ManifestEntry { path, kind: EntryKind::Symlink { target } });
        }
        Self::new(self.name.clone(), version.clone(), entries)
    }

    /// The entries that say which source was built. `mix release` generates a cookie, and Phoenix's asset manifest lists
    /// other files along with the time of the build.
    pub fn significant(&self) -> impl Iterator<Item = &ManifestEntry> {
        let is_noise = |path: &str| path == COOKIE || path.ends_with("/priv/static/cache_manifest.json");
        self.shipped().filter(move |entry| !is_noise(entry.path.as_str()))
    }

    /// The same for every build of the same source, whichever version it is given.
    #[must_use]
    pub fn content(&self) -> Digest {
        Self {
            name: self.name.clone(),
            version: self.built_as(),
            entries: self.significant().cloned().collect(),
        }
        .digest()
    }

    /// The entries of the build, without the label.
    pub fn shipped(&self) -> impl Iterator<Item = &ManifestEntry> {
        let label = self.label().map(|entry| &entry.path);
        self.entries.iter().filter(move |entry| Some(&entry.path) != label)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::manifest) fn manifest(files: &[(&str, &str)]) -> Manifest {
        let lines = [("releases/1.0/shop.rel", "rel")].into_iter().chain(files.iter().copied());
        let line =
            |(path, content): (&str, &str)| format!("file 644 1 {} {path}", Digest::of(content.as_bytes()));
        let entries = lines.map(|file| crate::manifest::entry(&line(file), 0).unwrap()).collect();
        Manifest::new("shop".parse().unwrap(), "1.0".parse().unwrap(), entries).unwrap()
    }

    #[test]
    fn another_version_changes_no_file_and_can_be_undone() {
        let built = manifest(&[("bin/shop", "script")]);
        let labelled = built.with_version(&"1.0+g1".parse().unwrap()).unwrap();
        assert_eq!(Manifest::parse(&labelled.to_bytes()).unwrap().version().as_str(), "1.0+g1");
        assert_eq!((labelled.rel_path(), labelled.contents()), (built.rel_path(), built.contents()));
        assert_eq!(labelled.content(), built.content());
        let again = labelled.with_version(&"1.0+g2".parse().unwrap()).unwrap();
        assert_eq!(again.entries().len(), labelled.entries().len());
        assert_eq!(again.with_version(built.version()).unwrap(), built);
    }

    #[test]
    fn a_rebuild_has_the_same_content() {
        let content = |cookie, assets, style| {
            let assets = ("lib/shop-1/priv/static/cache_manifest.json", assets);
            manifest(&[("releases/COOKIE", cookie), assets, ("lib/shop-1/priv/static/app.css", style)])
                .content()
        };
        assert_eq!(content("a", "monday", "red"), content("b", "tuesday", "red"));
        assert_ne!(content("a", "monday", "red"), content("a", "monday", "blue"));
    }
}

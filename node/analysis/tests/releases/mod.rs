//! Builds two small releases from Erlang source, for tests of a rule.

#![allow(dead_code, reason = "each test program uses only a part of this module")]

use relupd_analysis::{Appups, BuildInfo, DerivedRelup, Release};
use relupd_release::Digest;
use relupd_release::info::ReleaseError;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use std::collections::BTreeMap;
use std::process::Command;
use std::{fs, io};

/// Two versions of a release with the application `shop`.
pub(crate) struct Shop {
    /// The files of each version, by their path.
    versions: [BTreeMap<String, Vec<u8>>; 2],
    unreadable: Option<String>,
}

impl Shop {
    /// `modules` has the name and the functions of each module. The second version has `new` in place of `old`.
    pub(crate) fn with_edit(modules: &[(&str, &str)], old: &str, new: &str) -> Self {
        let mut versions = [files_of_release("1"), files_of_release("2")];
        for (module, functions) in modules {
            let path = format!("lib/shop-1/ebin/{module}.beam");
            versions[0].insert(path.clone(), compile(module, functions));
            versions[1].insert(path, compile(module, &functions.replace(old, new)));
        }
        Self { versions, unreadable: None }
    }

    /// Adds a file that differs between the two versions.
    pub(crate) fn add_changed_file(&mut self, path: &str) {
        self.versions[0].insert(path.to_owned(), b"old".to_vec());
        self.versions[1].insert(path.to_owned(), b"new".to_vec());
    }

    pub(crate) fn make_unreadable(&mut self, path: &str) {
        self.unreadable = Some(path.to_owned());
    }

    pub(crate) fn derive(&self) -> Result<DerivedRelup, ReleaseError> {
        let manifests = [manifest("1", &self.versions[0]), manifest("2", &self.versions[1])];
        let contents = self.versions.iter().flat_map(BTreeMap::values);
        let contents = BTreeMap::from_iter(contents.map(|content| (Digest::of(content), content)));
        let mut read = |entry: &ManifestEntry| match entry.kind {
            _ if self.unreadable.as_deref() == Some(entry.path.as_str()) => {
                Err(io::Error::other("the disk has failed"))
            }
            EntryKind::File { digest, .. } => Ok(contents[&digest].clone()),
            EntryKind::Directory | EntryKind::Symlink { .. } => Err(io::ErrorKind::InvalidInput.into()),
        };
        let build = BuildInfo::default();
        let releases = manifests.each_ref().map(|manifest| Release { manifest, build: &build });
        DerivedRelup::between(releases, &Appups::default(), &mut read)
    }
}

fn files_of_release(version: &str) -> BTreeMap<String, Vec<u8>> {
    let rel =
        format!(r#"{{release, {{"shop", "{version}"}}, {{erts, "13"}}, [{{sasl, "4"}}, {{shop, "1"}}]}}."#);
    BTreeMap::from([
        (format!("releases/{version}/shop.rel"), rel.into_bytes()),
        (format!("releases/{version}/start.boot"), Vec::new()),
        ("lib/sasl-4/ebin/sasl.app".to_owned(), b"{application, sasl, []}.".to_vec()),
        ("lib/shop-1/ebin/shop.app".to_owned(), b"{application, shop, []}.".to_vec()),
    ])
}

fn manifest(version: &str, files: &BTreeMap<String, Vec<u8>>) -> Manifest {
    let entries = files.iter().map(|(path, content)| {
        let kind = EntryKind::File {
            mode: Mode::from_bits(0o644),
            size: content.len() as u64,
            digest: Digest::of(content),
        };
        ManifestEntry { path: path.parse().unwrap(), kind }
    });
    Manifest::new("shop".parse().unwrap(), version.parse().unwrap(), entries.collect()).unwrap()
}

fn compile(module: &str, functions: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let source = format!("{module}.erl");
    let header = format!("-module('{module}').\n-compile([export_all, nowarn_export_all]).\n");
    fs::write(directory.path().join(&source), header + functions).unwrap();
    let mut erlc = Command::new("erlc");
    let output =
        erlc.args(["+debug_info", "+deterministic", &source]).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    fs::read(directory.path().join(format!("{module}.beam"))).unwrap()
}

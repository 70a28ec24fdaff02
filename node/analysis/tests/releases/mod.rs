//! Builds two small releases from Erlang source, for tests of a rule.

#![allow(dead_code, reason = "each test program uses only a part of this module")]

use relupd_analysis::{Appups, BuildInfo, Changes, DerivedRelup, ReadEntry, Release, changed_code};
use relupd_release::Digest;
use relupd_release::function::ChangedCode;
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
    erts: &'static str,
    /// Further applications, each with its version.
    libraries: Vec<(&'static str, &'static str)>,
}

impl Shop {
    /// `modules` has the name and the functions of each module. The second version has `new` in place of `old`.
    pub(crate) fn with_edit(modules: &[(&str, &str)], old: &str, new: &str) -> Self {
        let mut versions = [BTreeMap::new(), BTreeMap::new()];
        for (module, functions) in modules {
            let path = format!("lib/shop-1/ebin/{module}.beam");
            versions[0].insert(path.clone(), compile(module, functions));
            versions[1].insert(path, compile(module, &functions.replace(old, new)));
        }
        Self { versions, unreadable: None, erts: "13", libraries: vec![("sasl", "4")] }
    }

    /// Adds an application that is the same in both versions.
    pub(crate) fn add_library(
        &mut self,
        name: &'static str,
        version: &'static str,
        modules: &[(&str, &str)],
    ) {
        self.libraries.push((name, version));
        for (module, functions) in modules {
            self.add_file(&format!("lib/{name}-{version}/ebin/{module}.beam"), &compile(module, functions));
        }
    }

    pub(crate) const fn set_erts(&mut self, version: &'static str) {
        self.erts = version;
    }

    pub(crate) fn set_configuration(&mut self, text: &str) {
        self.versions[0].insert("releases/1/sys.config".to_owned(), text.into());
        self.versions[1].insert("releases/2/sys.config".to_owned(), text.into());
    }

    pub(crate) fn set_runtime_script(&mut self, text: &str) {
        self.versions[0].insert("releases/1/runtime.exs".to_owned(), text.into());
        self.versions[1].insert("releases/2/runtime.exs".to_owned(), text.into());
    }

    /// Appends a chunk of four bytes to each version of a module.
    pub(crate) fn add_chunk(&mut self, module: &str, name: &[u8; 4], contents: [&[u8; 4]; 2]) {
        for (files, content) in self.versions.iter_mut().zip(contents) {
            let file = files.get_mut(&format!("lib/shop-1/ebin/{module}.beam")).unwrap();
            file.extend([*name, 4_u32.to_be_bytes(), *content].concat());
        }
    }

    fn add_file(&mut self, path: &str, content: &[u8]) {
        for files in &mut self.versions {
            files.insert(path.to_owned(), content.to_vec());
        }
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
        self.compare(|releases, read| DerivedRelup::between(releases, &Appups::default(), read))
    }

    pub(crate) fn changed_code(&self) -> ChangedCode {
        self.compare(|releases, read| changed_code(releases, read)).unwrap()
    }

    fn compare<T>(&self, work: impl FnOnce([Release<'_>; 2], ReadEntry<'_>) -> T) -> T {
        let mut versions = self.versions.clone();
        versions[0].extend(self.files_of_release("1"));
        versions[1].extend(self.files_of_release("2"));
        let manifests = [manifest("1", &versions[0]), manifest("2", &versions[1])];
        let contents = versions.iter().flat_map(BTreeMap::values);
        let contents = BTreeMap::from_iter(contents.map(|content| (Digest::of(content), content)));
        let mut read = |entry: &ManifestEntry| match entry.kind {
            _ if self.unreadable.as_deref() == Some(entry.path.as_str()) => {
                Err(io::Error::other("the disk has failed"))
            }
            EntryKind::File { digest, .. } => Ok(contents[&digest].clone()),
            EntryKind::Directory | EntryKind::Symlink { .. } => Err(io::ErrorKind::InvalidInput.into()),
        };
        let dependencies = self.libraries.iter().map(|(name, _)| (*name).to_owned()).collect();
        let build = BuildInfo { dependencies, ..BuildInfo::default() };
        let releases = manifests.each_ref().map(|manifest| Release { manifest, build: &build });
        work(releases, &mut read)
    }

    /// The changes of the upgrade.
    pub(crate) fn changes(&self) -> Changes {
        self.derive().unwrap().up.changes
    }

    fn files_of_release(&self, version: &str) -> BTreeMap<String, Vec<u8>> {
        let mut files = BTreeMap::from([(format!("releases/{version}/start.boot"), Vec::new())]);
        let mut applications = Vec::new();
        for (name, version) in self.libraries.iter().chain(&[("shop", "1")]) {
            let resource = format!("{{application, {name}, []}}.");
            files.insert(format!("lib/{name}-{version}/ebin/{name}.app"), resource.into_bytes());
            applications.push(format!(r#"{{{name}, "{version}"}}"#));
        }
        let erts = self.erts;
        let applications = applications.join(", ");
        let rel = format!(r#"{{release, {{"shop", "{version}"}}, {{erts, "{erts}"}}, [{applications}]}}."#);
        files.insert(format!("releases/{version}/shop.rel"), rel.into_bytes());
        files
    }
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

pub(crate) fn compile(module: &str, functions: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let source = format!("{module}.erl");
    let exports =
        if functions.starts_with("-export") { "" } else { "-compile([export_all, nowarn_export_all])." };
    let header = format!("-module('{module}').\n{exports}\n");
    fs::write(directory.path().join(&source), header + functions).unwrap();
    let mut erlc = Command::new("erlc");
    let output =
        erlc.args(["+debug_info", "+deterministic", &source]).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    fs::read(directory.path().join(format!("{module}.beam"))).unwrap()
}

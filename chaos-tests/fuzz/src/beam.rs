//! BEAM files. An input is a whole file, or else the name and content of one chunk in each part.

use relupd_analysis::Beam;
use relupd_analysis::{Appups, BuildInfo, DerivedRelup, Release};
use relupd_release::manifest::{EntryKind, ManifestEntry, Mode};
use relupd_release::{Digest, Manifest, MemberPath};
use std::collections::BTreeMap;

/// The version that the input replaces.
const OLDER: &[u8] = include_bytes!("../../../node/otp/src/vm/relupd_clients.beam");

pub(crate) fn check(input: &[u8]) {
    let is_consistent = input.starts_with(b"FOR1") || input.starts_with(b"\x1f\x8b");
    let content = if is_consistent { input.to_vec() } else { assembled(input) };
    let Ok(beam) = Beam::parse(&content) else { return };

    // Only a derived upgrade decodes the instructions of every function.
    let is_file_name = |name: &&str| {
        !name.contains(['/', '\'', '\\']) && format!("{name}.beam").parse::<MemberPath>().is_ok()
    };
    let module = Some(beam.interface.module.as_str()).filter(is_file_name).unwrap_or("shop");
    let mut files = BTreeMap::new();
    let manifests = [release("1", module, OLDER, &mut files), release("2", module, &content, &mut files)];
    let build = BuildInfo::default();
    let releases = manifests.each_ref().map(|manifest| Release { manifest, build: &build });
    let mut read = |entry: &ManifestEntry| Ok(files[&entry.path].clone());
    let relup = DerivedRelup::between(releases, &Appups::default(), &mut read);
    let relup = relup.expect("a corrupt module is a reason to restart, and no error");
    assert!(relup.up.script().is_some() && relup.down.script().is_some());
}

/// The reader ignores the length of the whole file.
fn assembled(input: &[u8]) -> Vec<u8> {
    let mut file = b"FOR1\0\0\0\0BEAM".to_vec();
    for (name, content) in crate::parts(input).filter_map(<[u8]>::split_first_chunk::<4>) {
        file.extend(name);
        file.extend(u32::try_from(content.len()).expect("inputs are short").to_be_bytes());
        file.extend(content);
        file.resize(file.len().next_multiple_of(4), 0);
    }
    file
}

/// A release with one application, which starts with `module`. Its files are added to `files`.
fn release(version: &str, module: &str, beam: &[u8], files: &mut BTreeMap<MemberPath, Vec<u8>>) -> Manifest {
    let rel = format!(r#"{{release, {{"shop", "{version}"}}, {{erts, "13"}}, [{{shop, "{version}"}}]}}."#);
    let app = format!(r#"{{application, shop, [{{vsn, "{version}"}}, {{mod, {{'{module}', []}}}}]}}."#);
    let entries = [
        (format!("releases/{version}/shop.rel"), rel.as_bytes()),
        (format!("releases/{version}/start.boot"), b""),
        (format!("lib/shop-{version}/ebin/shop.app"), app.as_bytes()),
        (format!("lib/shop-{version}/ebin/{module}.beam"), beam),
    ];
    let entries = entries.map(|(path, content)| {
        let path: MemberPath = path.parse().expect("it is a path");
        files.insert(path.clone(), content.to_vec());
        let (mode, size, digest) = (Mode::from_bits(0o644), content.len() as u64, Digest::of(content));
        ManifestEntry { path, kind: EntryKind::File { mode, size, digest } }
    });
    let (name, version) = ("shop".parse().expect("it is a name"), version.parse().expect("it is a version"));
    Manifest::new(name, version, entries.into()).expect("it is a release")
}

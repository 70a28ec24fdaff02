//! A manifest has exactly one encoding, and manifests from the network are validated. Verifying a tree on disk
//! reports every difference from its manifest.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod tarball;

use proptest::prelude::*;
use relupd_release::Digest;
use relupd_release::archive::{Limits, UnpackInto, read};
use relupd_release::manifest::{
    EntryKind, LinkTarget, Manifest, ManifestEntry, ManifestError, MemberPath, Mode,
};
use relupd_release::verify::{DifferenceKind, verify_tree};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use tar::EntryType;
use tarball::Tarball;
use tempfile::TempDir;

fn path(text: &str) -> MemberPath {
    text.parse().unwrap()
}

fn file(at: &str, content: &str) -> ManifestEntry {
    let kind = EntryKind::File {
        mode: Mode::from_bits(0o644),
        size: content.len() as u64,
        digest: Digest::of(content.as_bytes()),
    };
    ManifestEntry { path: path(at), kind }
}

fn link(at: &str, target: &str) -> ManifestEntry {
    ManifestEntry {
        path: path(at),
        kind: EntryKind::Symlink { target: LinkTarget::new(&path(at), target).unwrap() },
    }
}

fn directory(at: &str) -> ManifestEntry {
    ManifestEntry { path: path(at), kind: EntryKind::Directory }
}

fn manifest(mut entries: Vec<ManifestEntry>) -> Result<Manifest, ManifestError> {
    entries.push(file("releases/0.2.0/shop.rel", "rel"));
    Manifest::new("shop".parse().unwrap(), "0.2.0".parse().unwrap(), entries)
}

#[test]
fn order_and_implied_directories_do_not_change_the_digest() {
    let one = manifest(vec![file("bin/shop", "x"), link("bin/start", "shop"), directory("log")]).unwrap();
    let other = manifest(vec![
        directory("log"),
        directory("bin"),
        link("bin/start", "shop"),
        directory("log"),
        file("bin/shop", "x"),
    ])
    .unwrap();
    assert_eq!(one.digest(), other.digest());
    insta::assert_snapshot!(String::from_utf8(one.to_bytes()).unwrap());
}

#[test]
fn a_changed_bit_changes_the_digest() {
    let digest = |entry| manifest(vec![entry]).unwrap().digest();
    let reference = digest(file("a", "x"));
    assert_ne!(reference, digest(file("a", "y")));
    assert_ne!(reference, digest(file("b", "x")));
    let mut executable = file("a", "x");
    if let EntryKind::File { mode, .. } = &mut executable.kind {
        *mode = Mode::from_bits(0o755);
    }
    assert_ne!(reference, digest(executable));
}

#[test]
fn paths_cannot_leave_the_release() {
    for text in
        ["", "/etc/passwd", "..", "a/../b", "a//b", "./a", "a/", "a/.", "a\nb", "a\0", &"x/".repeat(70)]
    {
        assert!(text.parse::<MemberPath>().is_err(), "{text:?}");
    }
    assert!(&"x".repeat(300).parse::<MemberPath>().is_err());
    assert_eq!(path("a/b..c/\u{fc} d").file_name(), "\u{fc} d");
}

#[test]
fn links_cannot_leave_the_release() {
    let at = path("lib/a/link");
    for target in ["/etc", "../../../x", "x/../../../../y", "..", "../..", "x/..", "", ".", "a\tb"] {
        assert!(LinkTarget::new(&at, target).is_err(), "{target:?}");
    }
    for target in ["x", "../b/c", "../../bin/x"] {
        assert!(LinkTarget::new(&at, target).is_ok(), "{target:?}");
    }
}

#[test]
fn no_entry_can_be_under_a_link_or_a_file() {
    for parent in [link("a", "b"), file("a", "x")] {
        let error = manifest(vec![file("b/c", "x"), parent, file("a/c/d", "x")]).unwrap_err();
        assert_eq!(error, ManifestError::BelowNonDirectory { path: path("a/c/d"), parent: path("a") });
    }
}

#[test]
fn refuses_what_cannot_be_a_release() {
    assert_eq!(
        manifest(vec![file("a", "x"), file("a", "x")]),
        Err(ManifestError::Duplicate { path: path("a") })
    );
    let huge = EntryKind::File { mode: Mode::from_bits(0o644), size: u64::MAX, digest: Digest::of(b"") };
    let entries = vec![
        ManifestEntry { path: path("a"), kind: huge.clone() },
        ManifestEntry { path: path("b"), kind: huge },
    ];
    assert!(matches!(manifest(entries), Err(ManifestError::TooLarge { .. })));
    let other_version = Manifest::new(
        "shop".parse().unwrap(),
        "0.3.0".parse().unwrap(),
        vec![file("releases/0.2.0/shop.rel", "rel")],
    );
    assert_eq!(other_version, Err(ManifestError::NoRelFile { path: "releases/0.3.0/shop.rel".to_owned() }));
}

#[test]
fn refuses_every_other_encoding() {
    let manifest = manifest(vec![file("a", "x"), file("b", "x")]).unwrap();
    let text = String::from_utf8(manifest.to_bytes()).unwrap();
    assert_eq!(Manifest::parse(text.as_bytes()), Ok(manifest));
    let lines: Vec<&str> = text.lines().collect();
    let mut unsorted = lines.clone();
    unsorted.swap(3, 4);
    for other in [
        text.trim_end().to_owned(),
        text.replace('\n', "\r\n"),
        text.replace("file 644", "file 0644"),
        text.replace("file 644", "file 4755"),
        text.replace("file 644", "file 666"),
        text.replace(" 1 ", " +1 "),
        unsorted.join("\n") + "\n",
        format!("{text}directory releases\n"),
        format!("{text}file 644 1\n"),
        format!("{text}\n"),
        text.replace("manifest 1", "manifest 2"),
    ] {
        assert!(Manifest::parse(other.as_bytes()).is_err(), "{other}");
    }
}

fn any_entry() -> impl Strategy<Value = ManifestEntry> {
    let path = "[a-c \u{fc}]{1,2}(/[a-d]{1,2}){0,3}".prop_map(|text| text.parse::<MemberPath>().unwrap());
    (path, 0..3u8, any::<u32>(), any::<u32>(), "(\\.\\./){0,2}[a-d]{1,2}").prop_map(
        |(path, kind, mode, size, target)| {
            let kind = match (kind, LinkTarget::new(&path, &target)) {
                (0, Ok(target)) => EntryKind::Symlink { target },
                (1, _) => EntryKind::Directory,
                _ => EntryKind::File {
                    mode: Mode::from_bits(mode),
                    size: size.into(),
                    digest: Digest::of(&size.to_le_bytes()),
                },
            };
            ManifestEntry { path, kind }
        },
    )
}

proptest! {
    #[test]
    fn what_is_written_is_read_back(entries in proptest::collection::vec(any_entry(), 0..8)) {
        if let Ok(manifest) = manifest(entries) {
            prop_assert_eq!(Manifest::parse(&manifest.to_bytes()), Ok(manifest));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut text = b"relupd manifest 1\nname a\nversion 1\n".to_vec();
        text.extend(bytes);
        let _ = Manifest::parse(&text);
    }
}

fn unpacked() -> (TempDir, Manifest) {
    let directory = tempfile::tempdir().unwrap();
    let mut sink = UnpackInto::new(directory.path().to_owned());
    let mut tarball = Tarball::release("0.2.0");
    tarball.link(EntryType::Symlink, "bin/start", "shop");
    let archive = read(tarball.packed().as_slice(), Limits::default(), &mut sink).unwrap();
    sink.finish().unwrap();
    (directory, archive.manifest)
}

/// The differences after `change`, as sentences.
fn after(change: impl FnOnce(&Path)) -> Vec<String> {
    let (directory, manifest) = unpacked();
    change(directory.path());
    let differences = verify_tree(directory.path(), manifest.entries()).unwrap();
    differences.iter().map(ToString::to_string).collect()
}

#[test]
fn an_unpacked_tree_matches_its_manifest() {
    assert_eq!(after(|_| ()), [""; 0]);
}

#[test]
fn every_difference_is_reported() {
    let shop = |root: &Path| root.join("bin/shop");
    assert_eq!(after(|root| fs::remove_file(shop(root)).unwrap()), ["bin/shop is missing"]);
    assert_eq!(
        after(|root| fs::write(shop(root), b"#!/bin/sH\n").unwrap()),
        ["bin/shop has different content"]
    );
    assert_eq!(after(|root| fs::write(shop(root), b"").unwrap()), ["bin/shop is 0 bytes instead of 10"]);
    assert_eq!(
        after(|root| fs::set_permissions(shop(root), Permissions::from_mode(0o4755)).unwrap()),
        ["bin/shop has permissions 4755 instead of 755"]
    );
    assert_eq!(
        after(|root| {
            fs::remove_file(root.join("bin/start")).unwrap();
            symlink("/bin/sh", root.join("bin/start")).unwrap();
        }),
        ["bin/start points to /bin/sh instead"]
    );
    assert_eq!(
        after(|root| {
            fs::remove_file(shop(root)).unwrap();
            fs::create_dir(shop(root)).unwrap();
        }),
        ["bin/shop is not a file"]
    );
}

#[test]
fn unlisted_files_are_ignored() {
    assert_eq!(
        after(|root| {
            fs::create_dir_all(root.join("lib/shop-0.2.0/priv/deep")).unwrap();
            fs::write(root.join("lib/other-1.beam"), b"another release's").unwrap();
        }),
        [""; 0]
    );
}

#[test]
fn a_link_in_place_of_a_directory_is_detected() {
    let found = after(|root| {
        fs::rename(root.join("bin"), root.join("elsewhere")).unwrap();
        symlink("elsewhere", root.join("bin")).unwrap();
    });
    assert_eq!(found, ["bin is not a directory"]);
}

#[test]
fn a_subset_can_be_checked_alone() {
    let (directory, manifest) = unpacked();
    fs::remove_file(directory.path().join("bin/shop")).unwrap();
    let library = "lib/shop-0.2.0".parse().unwrap();
    assert_eq!(verify_tree(directory.path(), manifest.within(&library)).unwrap(), []);
    let missing = verify_tree(&directory.path().join("gone"), manifest.within(&library)).unwrap();
    assert_eq!(missing[0].what, DifferenceKind::Missing);
}

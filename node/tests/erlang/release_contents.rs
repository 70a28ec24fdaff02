//! What the archives of the sample app's releases contain.

use crate::support::archive;
use relupd_analysis::{BuildInfo, ChangeKind, Changes, Children, ReadEntry, Release, ReleaseDiff};
use relupd_release::archive::{Archive, Limits, Sink, read};
use relupd_release::elf::Finding;
use relupd_release::info::{BinaryKind, relup};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, MemberPath, Mode};
use relupd_release::relup::Scripts;
use relupd_release::verdict::RestartCause;
use relupd_release::{Contents, Digest};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};

/// The files of an archive, in memory.
#[derive(Default)]
struct Files(BTreeMap<MemberPath, Vec<u8>>);

impl Sink for Files {
    fn file(&mut self, path: &MemberPath, _: Mode, _: u64, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.0.insert(path.clone(), bytes);
        Ok(())
    }
}

fn open(version: &str) -> (Archive, Files) {
    let mut files = Files::default();
    let archive = read(File::open(archive(version)).unwrap(), Limits::default(), &mut files).unwrap();
    (archive, files)
}

impl Files {
    fn get(&self, entry: &ManifestEntry) -> io::Result<Vec<u8>> {
        self.0.get(&entry.path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn contents(version: &str) -> Contents {
    let (archive, files) = open(version);
    Contents::read(&archive.manifest, |entry: &ManifestEntry| files.get(entry)).unwrap()
}

fn release(version: &str) -> (Manifest, Files) {
    let (archive, files) = open(version);
    (archive.manifest, files)
}

fn compare<T>(pair: &[(Manifest, Files); 2], work: impl FnOnce([Release<'_>; 2], ReadEntry<'_>) -> T) -> T {
    let mut read = |entry: &ManifestEntry| {
        let (_, files) =
            pair.iter().find(|(manifest, _)| manifest.entry(entry.path.as_str()) == Some(entry)).unwrap();
        files.get(entry)
    };
    let build = BuildInfo::default();
    work(pair.each_ref().map(|(manifest, _)| Release { manifest, build: &build }), &mut read)
}

fn diff(pair: &[(Manifest, Files); 2]) -> ReleaseDiff {
    compare(pair, |releases, read| ReleaseDiff::between(releases, read).unwrap())
}

fn scripts(pair: &[(Manifest, Files); 2]) -> Option<Scripts> {
    let relups = pair
        .each_ref()
        .map(|(manifest, files)| relup(manifest, &mut |entry: &ManifestEntry| files.get(entry)).unwrap());
    Scripts::between(
        pair.each_ref().map(|(manifest, _)| manifest.version()),
        relups.each_ref().map(Option::as_ref),
    )
}

fn shipped(pair: &[(Manifest, Files); 2]) -> Changes {
    compare(pair, |releases, read| Changes::shipped(releases, &scripts(pair).unwrap(), read).unwrap())
}

#[test]
fn a_diff_shows_what_the_relup_does_about_each_module() {
    let pair = ["0.1.0", "0.2.0"].map(release);
    let (up, script) = (diff(&pair), scripts(&pair).unwrap().forward);
    let applications: Vec<_> = up.applications.iter().map(|one| (one.name.as_str(), one.change)).collect();
    assert_eq!(applications, [("shop", ChangeKind::Changed)]);
    assert_eq!(
        up.modules.iter().find(|one| one.module == "shop_counter").unwrap().change,
        ChangeKind::Changed
    );
    assert_eq!(script.instructions_for("shop_counter"), ["suspend", "load", "code_change", "resume"]);
    let Changes { restart, warnings, .. } = shipped(&pair);
    assert_eq!(
        (restart, warnings),
        (
            vec![],
            vec![
                RestartCause::Configuration {
                    change: "shop greeting changed".to_owned(),
                    is_reloaded: false
                }
                .into()
            ]
        )
    );

    let [older, newer] = pair;
    let back = [newer, older];
    assert_eq!(diff(&back).modules.len(), up.modules.len());
    assert!(!scripts(&back).unwrap().is_upgrade, "the relup of the newer version can downgrade");
    assert_eq!(scripts(&["0.2.0", "0.4.0"].map(release)), None);
}

#[test]
fn a_library_that_was_rebuilt_warns_and_a_rebuilt_program_of_erts_needs_a_restart() {
    let (manifest, files) = release("0.2.0");
    let find =
        |end: &str| manifest.entries().iter().find(|entry| entry.path.as_str().ends_with(end)).unwrap();
    // A module that cannot be parsed counts as changed.
    let changes = shipped(&[
        release("0.1.0"),
        with("0.2.0", find("/ebin/lists.beam").path.as_str(), b"no module".to_vec()),
    ]);
    let is_stdlib = |cause: &RestartCause| matches!(cause, RestartCause::Rebuilt { library } if library.starts_with("stdlib-"));
    assert!(
        changes.restart.is_empty() && changes.warnings.iter().any(|one| is_stdlib(&one.cause)),
        "{changes:?}"
    );

    let program = find("/bin/erl_child_setup");
    let rebuilt = [files.get(program).unwrap(), vec![0]].concat();
    let changes = shipped(&[release("0.1.0"), with("0.2.0", program.path.as_str(), rebuilt)]);
    assert!(
        matches!(&changes.restart[..], [one] if matches!(one.cause, RestartCause::ErtsRebuilt { .. })),
        "{changes:?}"
    );
}

/// A release with this file replaced or added.
fn with(version: &str, at: &str, content: Vec<u8>) -> (Manifest, Files) {
    let (Archive { manifest, .. }, mut files) = open(version);
    let altered = |entry: &ManifestEntry| match &entry.kind {
        EntryKind::File { mode, .. } if entry.path.as_str() == at => {
            EntryKind::File { mode: *mode, size: content.len() as u64, digest: Digest::of(&content) }
        }
        kind => kind.clone(),
    };
    let entry = |entry: &ManifestEntry| ManifestEntry { path: entry.path.clone(), kind: altered(entry) };
    let mut entries: Vec<ManifestEntry> = manifest.entries().iter().map(entry).collect();
    if manifest.entry(at).is_none() {
        let (size, digest) = (content.len() as u64, Digest::of(&content));
        let kind = EntryKind::File { mode: Mode::from_bits(0o644), size, digest };
        entries.push(ManifestEntry { path: at.parse().unwrap(), kind });
        entries.sort_by(|one, other| one.path.cmp(&other.path));
    }
    let manifest = Manifest::new(manifest.name().clone(), manifest.version().clone(), entries).unwrap();
    files.0.insert(at.parse().unwrap(), content);
    (manifest, files)
}

/// The sample's supervisor with these children, compiled with debug information.
fn supervisor(children: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("shop_sup.erl");
    let child = "child(Id) -> #{id => Id, start => {Id, start_link, []}}.";
    let init = format!("init([]) -> {{ok, {{#{{}}, [{children}]}}}}.");
    let head = "-module(shop_sup).\n-behaviour(supervisor).\n-export([init/1, child/1]).";
    std::fs::write(&source, format!("{head}\n{init}\n{child}\n")).unwrap();
    let mut erlc = std::process::Command::new("erlc");
    let compiled = erlc.arg("+debug_info").arg("-o").arg(directory.path()).arg(&source).status().unwrap();
    assert!(compiled.success());
    std::fs::read(directory.path().join("shop_sup.beam")).unwrap()
}

#[test]
fn a_diff_names_parameters_that_change_and_supervisors_whose_children_do() {
    let up = diff(&["0.1.0", "0.2.0"].map(release));
    let parameters: Vec<_> = up.configuration.iter().map(|one| (&*one.application, &*one.key)).collect();
    assert_eq!(parameters, [("shop", "greeting")]);
    assert!(up.supervisors.iter().all(|one| one.children != Children::SameInit), "{:?}", up.supervisors);

    let (one, two) = (
        "#{id => shop_counter, start => {shop_counter, start_link, []}}",
        "#{id => audit, start => {audit, start_link, []}}",
    );
    let pair = [
        with("0.1.0", "lib/shop-0.1.0/ebin/shop_sup.beam", supervisor(one)),
        with("0.2.0", "lib/shop-0.2.0/ebin/shop_sup.beam", supervisor(&format!("{one}, {two}"))),
    ];
    let diff = diff(&pair);
    let [changed] = diff.supervisors.as_slice() else { panic!("{:?}", diff.supervisors) };
    assert_eq!(changed.module, "shop_sup");
    let (added, removed) = (["audit".to_owned()].into(), [].into());
    assert_eq!(changed.children, Children::Change { added, removed });
    // OTP starts no process because a child specification has changed.
    let reasons = shipped(&pair).restart;
    assert!(
        reasons.iter().any(|one| one.description.starts_with("children of shop_sup (+audit)")),
        "{reasons:?}"
    );
}

#[test]
fn a_diff_names_what_each_host_evaluates_for_itself() {
    let evaluated = |content: [&str; 2]| {
        let from = with("0.1.0", "releases/0.1.0/runtime.exs", content[0].into());
        diff(&[from, with("0.2.0", "releases/0.2.0/runtime.exs", content[1].into())]).evaluated
    };
    assert_eq!(evaluated(["config :shop, a: 1", "config :shop, a: 2"]), ["runtime.exs"]);
    assert_eq!(evaluated(["config :shop, a: 1"; 2]), [""; 0]);
}

#[test]
fn a_release_is_shown_with_its_upgrade_paths_and_its_native_code() {
    let contents = contents("0.2.0");
    assert!(contents.info.has_sasl && contents.info.includes_erts);
    assert!(contents.config_providers.is_empty());
    let relup = contents.relup.unwrap();
    let [up] = relup.up.as_slice() else { panic!("{relup:?}") };
    assert_eq!(up.other.as_str(), "0.1.0");
    let instructions: Vec<String> = up.instructions.iter().map(ToString::to_string).collect();
    assert!(instructions.contains(&"suspend shop_counter".to_owned()), "{instructions:#?}");
    assert!(instructions.contains(&"code_change up shop_counter".to_owned()), "{instructions:#?}");

    for name in ["beam.smp", "erlexec", "epmd"] {
        let found = contents.binaries.iter().find(|binary| binary.path.ends_with(&format!("/bin/{name}")));
        let binary = found.unwrap_or_else(|| panic!("{name} in {:#?}", contents.binaries));
        assert_eq!(binary.kind, BinaryKind::Runtime);
        assert_ne!(binary.hardening().unwrap().relro, Finding::Unknown);
    }
}

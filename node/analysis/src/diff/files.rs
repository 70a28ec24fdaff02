//! Finds the changed files that no other comparison explains. The VM may have read any of them at boot, and it still
//! finds the old ones under its root directory.

use crate::releases::{Program, Programs, have_same_content};
use relupd_release::manifest::{EntryKind, ManifestEntry};
use relupd_release::rel::Application;
use relupd_release::verdict::RestartCause;
use std::collections::BTreeMap;

/// Files in `releases/VSN` that the build tool generates, or that are compared as configuration.
const OF_THE_RELEASE: [&str; 14] = [
    "elixir",
    "elixir.bat",
    "env.bat",
    "env.sh",
    "iex",
    "iex.bat",
    "relup",
    "remote.vm.args",
    "runtime.exs",
    "start_erl.data",
    "sys.config",
    "sys.config.src",
    "vm.args",
    "vm.args.src",
];

/// Directories of an application or a release that hold sources or documentation.
const NOT_SHIPPED_TO_RUN: [&str; 8] = ["c_src", "doc", "examples", "include", "man", "src", "test", "tmp"];

const DOCUMENTS: [&str; 6] = ["CHANGELOG", "CONTRIBUTING", "COPYING", "LICENSE", "NOTICE", "README"];

/// Larger programs are not start scripts.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// Whether the scripts in `bin` are compared too, which means reading them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartScripts {
    Compare,
    Ignore,
}

/// One cause for each such file. Its path has no versions in it.
pub(crate) fn unexplained(programs: Programs<'_>, scripts: StartScripts) -> Vec<RestartCause> {
    let mut by_path = BTreeMap::<_, [_; 2]>::new();
    for (side, program) in programs.both().into_iter().enumerate() {
        for file in program.manifest.entries().iter().filter(|entry| entry.kind != EntryKind::Directory) {
            if let Some(path) = comparable_path(programs, program, file.path.as_str()) {
                by_path.entry(path).or_default()[side] = Some(file);
            }
        }
    }
    let mut causes = Vec::new();
    for (path, files) in by_path.into_iter().filter(|(_, files)| !have_same_content(*files)) {
        if path.starts_with("bin/") && (scripts == StartScripts::Ignore || is_same_script(programs, files)) {
            continue;
        }
        causes.push(RestartCause::File { path });
    }
    causes
}

/// A file's path without the versions in it. `None` if the file is harmless, or compared elsewhere.
fn comparable_path(programs: Programs<'_>, program: &Program<'_>, path: &str) -> Option<String> {
    let name = program.manifest.name();
    let (directory, rest) = path.split_once('/').unwrap_or(("", path));
    if directory == "lib"
        && let Some((library, file)) = rest.split_once('/')
    {
        return path_in_library(programs, program, library, file);
    }
    if directory == "releases" {
        let file = path.strip_prefix(&program.manifest.own_path(""))?;
        let is_generated =
            file.starts_with("consolidated/") || ends_with_any(file, &[".boot", ".script", ".rel"]);
        return if is_generated || OF_THE_RELEASE.contains(&file) {
            None
        } else {
            Some(format!("releases/{file}"))
        };
    }
    let is_generated = match directory {
        "bin" => {
            rest == format!("{name}-{}", program.manifest.built_as())
                || ends_with_any(rest, &[".boot", ".bat"])
        }
        "" => rest.starts_with(name.as_str()) && rest.ends_with(".tar.gz"),
        _ => directory.starts_with("erts-"),
    };
    if is_generated || is_source_or_document(path) { None } else { Some(path.to_owned()) }
}

/// `library` is the name of a directory in `lib`, and `file` is a path within that.
fn path_in_library(
    programs: Programs<'_>,
    program: &Program<'_>,
    library: &str,
    file: &str,
) -> Option<String> {
    let owns_the_directory = |application: &&Application| {
        let version = library.strip_prefix(application.name.as_str()).and_then(|rest| rest.strip_prefix('-'));
        version == Some(application.version.as_str())
    };
    let Some(application) = program.info.applications.iter().find(owns_the_directory) else {
        // A directory with a version is left over from an earlier build. One without was added by an overlay.
        return if library.contains('-') { None } else { Some(format!("lib/{library}/{file}")) };
    };
    let is_in_both = programs.both().iter().all(|program| program.has_application(application.name.as_str()));
    let is_compared_elsewhere = file == "priv"
        || file.starts_with("priv/")
        || (file.starts_with("ebin/") && ends_with_any(file, &[".beam", ".app", ".appup"]));
    if !is_in_both || is_compared_elsewhere || is_source_or_document(file) {
        return None;
    }
    Some(format!("lib/{}/{file}", application.name))
}

fn is_source_or_document(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or(path);
    NOT_SHIPPED_TO_RUN.contains(&first) || DOCUMENTS.iter().any(|name| first.starts_with(name))
}

fn ends_with_any(path: &str, endings: &[&str]) -> bool {
    endings.iter().any(|ending| path.ends_with(ending))
}

/// Whether two scripts differ only in the release's version and directory, which build tools write into them.
fn is_same_script(Programs { from, to }: Programs<'_>, [old, new]: [Option<&ManifestEntry>; 2]) -> bool {
    let Some(old) = script_text(from, old) else { return false };
    let Some(new) = script_text(to, new) else { return false };
    let is_same_line = |(old, new)| old == new || without_build(from, old) == without_build(to, new);
    old.lines().count() == new.lines().count() && old.lines().zip(new.lines()).all(is_same_line)
}

/// `None` if the file is missing, large or binary.
fn script_text(program: &Program<'_>, file: Option<&ManifestEntry>) -> Option<String> {
    let file =
        file.filter(|file| matches!(file.kind, EntryKind::File { size, .. } if size <= MAX_SCRIPT_BYTES))?;
    String::from_utf8(program.content(file)).ok()
}

fn without_build(program: &Program<'_>, line: &str) -> String {
    let line = line.replace(program.manifest.built_as().as_str(), "\0");
    match &program.build.directory {
        Some(directory) => line.replace(directory, "\0"),
        None => line,
    }
}

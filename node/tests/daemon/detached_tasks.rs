//! A loop that is spawned without a supervisor would stay dead after a panic, so each bare `tokio::spawn` is listed here.

use std::fs;
use std::path::{Path, PathBuf};

/// The daemon's sources, below `node`.
const SOURCES: [&str; 5] = ["src", "host/src", "net/src", "otp/src", "raft/src"];

/// Files and folders whose tasks serve one request, job or process, and end with it.
const SHORT_LIVED: &[&str] = &[
    "host/src/launcher",
    "host/src/restart/process.rs",
    "host/src/service/child/mod.rs",
    "host/src/service/job.rs",
    "src/agent/checks.rs",
    "src/api/server.rs",
    "src/api/service/console.rs",
    "src/api/service/session.rs",
    "src/api/streaming.rs",
    "src/apps/plan_placement.rs",
    "src/apps/replacement.rs",
    "src/daemon/control.rs",
    "src/gates/app.rs",
    "src/main.rs",
    "src/preflight/runs.rs",
    "src/upgrade/mod.rs",
];

fn product_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            product_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

fn has_bare_spawn(source: &str) -> bool {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut arguments = product.split("tokio::spawn(").skip(1);
    let wrappers = ["fatal_on_panic(", "restart_on_panic("];
    arguments.any(|argument| !wrappers.iter().any(|wrapper| argument.trim_start().starts_with(wrapper)))
}

#[test]
fn a_spawn_is_bare_unless_it_is_wrapped_or_in_a_test() {
    assert!(has_bare_spawn("tokio::spawn(keeper.run());"));
    assert!(!has_bare_spawn("tokio::spawn(fatal_on_panic(name, keeper.run()));"));
    assert!(!has_bare_spawn("#[cfg(test)]\nmod tests {\n    tokio::spawn(keeper.run());"));
}

#[test]
fn only_short_lived_tasks_are_spawned_without_a_supervisor() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for folder in SOURCES {
        product_files(&root.join(folder), &mut files);
    }
    files.retain(|file| !SHORT_LIVED.iter().any(|allowed| file.starts_with(root.join(allowed))));
    files.retain(|file| has_bare_spawn(&fs::read_to_string(file).unwrap()));
    assert!(files.is_empty(), "use a `Supervisor` for a loop, or add the file to `SHORT_LIVED`: {files:?}");
}

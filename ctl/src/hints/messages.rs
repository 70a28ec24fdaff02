//! Finds the product's messages: its string literals that have several words.

use regex::Regex;
use std::fs;
use std::path::{Path, PathBuf};

/// Folders and files that users never see a message from. The text that 0.1.0 stored can never change.
const SKIPPED: [&str; 5] = ["first.rs", "hints", "sim", "tests", "tests.rs"];

/// A comment, a character, a raw string or a string. The first two only match so that their quotes start no string.
const TOKEN: &str = r##"(?s)//[^\n]*|'(?:\\.|[^\\'])'|\br#"(.*?)"#|\br"([^"]*)"|"((?:\\.|[^"\\])*)""##;

/// Applies `find` to every message, and `check` to all that it finds. Fails with each problem and its place, or if fewer
/// than `at_least` were found, which means that the search is broken.
pub(super) fn check_all(
    at_least: usize,
    find: impl Fn(&str) -> Vec<String>,
    mut check: impl FnMut(&str) -> Result<(), String>,
) {
    let (mut count, mut problems) = (0, Vec::new());
    for (place, message) in messages() {
        for found in find(&message) {
            count += 1;
            problems.extend(check(&found).err().map(|why| format!("{place}: `{found}`: {why}")));
        }
    }
    assert!(problems.is_empty(), "messages name what does not exist or work:\n{}", problems.join("\n"));
    assert!(count >= at_least, "only {count} were found in the sources");
}

/// Each message, after its file and line.
fn messages() -> Vec<(String, String)> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Vec::new();
    for folder in ["ctl", "node"] {
        add_sources(&workspace.join(folder), &mut files);
    }
    let (token, continuation) = (Regex::new(TOKEN).unwrap(), Regex::new(r"\\\n\s*").unwrap());
    let tests = Regex::new(r"(?m)^#\[cfg\(test\)\]\n(pub\S* )?mod \w+ \{").unwrap();
    let mut messages = Vec::new();
    for file in files {
        let source = fs::read_to_string(&file).unwrap();
        let code = tests.split(&source).next().unwrap();
        for groups in token.captures_iter(code) {
            let Some(literal) = groups.iter().skip(1).flatten().next() else { continue };
            let text =
                continuation.replace_all(literal.as_str(), "").replace("\\\"", "\"").replace("\\n", "\n");
            // A text that starts with a comment is the content of a file.
            if text.contains(' ') && !text.starts_with('#') {
                let line = code[..literal.start()].matches('\n').count() + 1;
                messages.push((format!("{}:{line}", file.display()), text));
            }
        }
    }
    messages
}

fn add_sources(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if SKIPPED.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            add_sources(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

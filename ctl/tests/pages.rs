//! Checks the documentation: links resolve, the files that it names exist, and relupctl accepts its commands and specs.

#![allow(clippy::unwrap_used, reason = "a page that cannot be read fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A page, split into its text and its code blocks.
struct Page {
    path: PathBuf,
    text: String,
    code: String,
}

impl Page {
    fn read(path: PathBuf) -> Self {
        let content = fs::read_to_string(&path).unwrap();
        let (mut text, mut code, mut in_code) = (String::new(), String::new(), false);
        for line in content.lines() {
            if line.trim_start().starts_with("```") {
                in_code = !in_code;
                text.push('\n');
                continue;
            }
            let part = if in_code { &mut code } else { &mut text };
            part.push_str(line);
            part.push('\n');
        }
        Self { path, text, code }
    }

    /// The anchors of its headings, as GitHub generates them.
    fn anchors(&self) -> BTreeSet<String> {
        let mut times: BTreeMap<String, u32> = BTreeMap::new();
        let headings = self.text.lines().filter(|line| line.starts_with('#'));
        let anchors = headings.map(|heading| {
            let heading = heading.trim_start_matches('#').trim().to_lowercase();
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
            let before = times.entry(anchor.clone()).or_default();
            *before += 1;
            if *before == 1 { anchor } else { format!("{anchor}-{}", *before - 1) }
        });
        anchors.collect()
    }

    /// The targets of its links within the repository.
    fn links(&self) -> Vec<String> {
        let (text, _) = split_at_backticks(&self.text);
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
    }

    /// The arguments of all relupctl commands in its text, its code blocks, and what those print.
    fn commands(&self) -> Vec<Vec<String>> {
        let code = self.code.replace("\\\n", " ");
        let ((_, in_text), (_, printed)) = (split_at_backticks(&self.text), split_at_backticks(&self.code));
        code.lines().chain(in_text).chain(printed).flat_map(commands).collect()
    }
}

/// Splits text into the parts outside and inside backticks.
fn split_at_backticks(text: &str) -> (String, Vec<&str>) {
    let (mut outside, mut inside) = (String::new(), Vec::new());
    // An unmatched backtick only affects its own paragraph.
    for paragraph in text.split("\n\n") {
        for (number, part) in paragraph.split('`').enumerate() {
            if number.is_multiple_of(2) { outside.push_str(part) } else { inside.push(part) }
        }
        outside.push('\n');
    }
    (outside, inside)
}

/// The arguments of each relupctl command in a line of shell.
///
/// A command starts after a shell operator, a prompt or an assignment. It ends at the next operator, redirection or
/// comment, at `...`, or at `--`, which precedes another program's arguments. Quotes and the brackets around
/// optional arguments are removed; placeholders such as `TOKEN` stay.
fn commands(line: &str) -> Vec<Vec<String>> {
    let parts = line.split(|c: char| "|&;()<>".contains(c));
    let arguments = parts.filter_map(|part| {
        let mut words = part.split_whitespace().skip_while(|word| *word == "$" || word.contains('='));
        (words.next() == Some("relupctl")).then(|| {
            let words = words.take_while(|word| !word.starts_with('#') && !["...", "--"].contains(word));
            words.map(|word| word.trim_matches(|c: char| "'\"[]".contains(c)).to_owned()).collect::<Vec<_>>()
        })
    });
    arguments.collect()
}

/// Why relupctl rejects this command. A trailing `--help` makes it parse the arguments without running anything, so
/// a missing argument is not detected.
fn refusal(arguments: &[String]) -> Option<String> {
    let mut relupctl = Command::new(env!("CARGO_BIN_EXE_relupctl"));
    let ended = relupctl.args(arguments).arg("--help").env_clear().stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&ended.stderr);
    // Accept a placeholder instead of a value (`--timeout DURATION`), and an option without its value (`--lost`).
    let quoted = stderr.split('\'').nth(1).unwrap_or_default();
    let is_capital = !quoted.is_empty() && quoted.chars().all(|c| c.is_ascii_uppercase() || "-_".contains(c));
    let is_placeholder = is_capital && !stderr.contains("unexpected argument");
    let is_known = ended.status.success() || is_placeholder || stderr.contains("a value is required");
    (!is_known).then(|| stderr.lines().next().unwrap_or_default().to_owned())
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The pages at the top of the repository, and all below `docs` and `deploy`.
fn pages() -> Vec<Page> {
    let top = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(|name| root().join(name));
    top.into_iter().chain(files_below(&["docs", "deploy"], "md")).map(Page::read).collect()
}

fn files_below(folders: &[&str], extension: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut folders: Vec<PathBuf> = folders.iter().map(|folder| root().join(folder)).collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                paths.push(path);
            }
        }
    }
    paths
}

#[test]
fn links_point_to_existing_pages_and_headings() {
    let mut dead = Vec::new();
    for page in pages() {
        for link in page.links() {
            let (path, anchor) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let target =
                if path.is_empty() { page.path.clone() } else { page.path.parent().unwrap().join(path) };
            let resolves =
                target.exists() && (anchor.is_empty() || Page::read(target).anchors().contains(anchor));
            if !resolves {
                dead.push(format!("{}: {link}", page.path.display()));
            }
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

#[test]
fn the_index_links_to_every_page_of_the_manual() {
    let links = Page::read(root().join("docs/README.md")).links();
    let mut missing =
        files_below(&["docs/start", "docs/guides", "docs/how-it-works", "docs/reference"], "md");
    // The command reference has an index of its own.
    missing.retain(|path| !path.starts_with(root().join("docs/reference/commands")));
    missing.retain(|path| !links.iter().any(|link| root().join("docs").join(link) == *path));
    assert!(missing.is_empty(), "docs/README.md does not link to {missing:?}");
}

/// A repository path starts with a top-level directory. For a path with a `*`, only its directory must exist.
#[test]
fn files_named_in_the_pages_exist() {
    let folders =
        fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let folders: BTreeSet<String> =
        folders.filter(|name| ![".git", "target"].contains(&name.as_str())).collect();
    let mut missing = Vec::new();
    for page in pages() {
        for path in split_at_backticks(&page.text).1 {
            let is_ours = path.split_once('/').is_some_and(|(folder, _)| folders.contains(folder));
            let known = match path.split_once('*') {
                Some((known, _)) => known.rsplit_once('/').map_or("", |(folder, _)| folder),
                None => path,
            };
            if is_ours && !path.contains(char::is_whitespace) && !root().join(known).exists() {
                missing.push(format!("{}: {path}", page.path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "no such files:\n{}", missing.join("\n"));
}

/// Every `toml` block is a spec, or a part of one. Each of its environments must be valid too, except `local`.
#[test]
fn the_specs_of_the_pages_load() {
    let (mut count, mut invalid) = (0, Vec::new());
    for page in pages() {
        for block in fs::read_to_string(&page.path).unwrap().split("```toml\n").skip(1) {
            count += 1;
            let text = block.split("```").next().unwrap();
            let mut spec: toml::Table = text.parse().expect(text);
            spec.entry("name").or_insert("shop".into());
            let environments = spec.get("env").and_then(toml::Value::as_table).into_iter().flatten();
            let names: Vec<&String> = environments.map(|(name, _)| name).collect();
            let selections =
                names.iter().map(|name| Some(name.as_str())).chain(names.is_empty().then_some(None));
            for why in selections.filter_map(|environment| spec_refusal(&spec, environment)) {
                invalid.push(format!("{}: {why}", page.path.display()));
            }
        }
    }
    assert!(count > 10, "the pages have more than {count} specs");
    assert!(invalid.is_empty(), "invalid specs:\n{}", invalid.join("\n"));
    for (text, environment) in [("bake = 1", None), ("env.staging.bake = 1", Some("staging"))] {
        let spec = format!("name = 'shop'\n{text}").parse().unwrap();
        assert!(spec_refusal(&spec, environment).is_some(), "{text}");
    }
}

/// Why `relupctl deploy` rejects this spec. With a valid one, it gets as far as looking for the cluster.
fn spec_refusal(spec: &toml::Table, environment: Option<&str>) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("relupd.app.toml"), spec.to_string()).unwrap();
    let mut relupctl = Command::new(env!("CARGO_BIN_EXE_relupctl"));
    relupctl.current_dir(&directory).env_clear().env("HOME", directory.path()).args(["deploy", "--dry-run"]);
    match environment {
        // It would start a daemon.
        Some("local") => return None,
        Some(name) => relupctl.args(["--env", name]),
        None => relupctl.args(["--socket", "none.sock"]),
    };
    let stderr = String::from_utf8(relupctl.output().unwrap().stderr).unwrap();
    (!stderr.contains("none.sock") && !stderr.contains("contexts.toml")).then_some(stderr)
}

/// A test in `chaos-tests` compares each sample with the programs' output.
#[test]
fn every_sample_is_checked() {
    let sources = files_below(&["chaos-tests/src", "chaos-tests/tests"], "rs");
    let sources: String = sources.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    for page in pages() {
        let marks =
            page.text.lines().filter_map(|line| line.strip_prefix("<!-- sample: ")?.strip_suffix(" -->"));
        for name in marks {
            assert!(
                sources.contains(&format!("{name:?}")),
                "{}: no test checks {name:?}",
                page.path.display()
            );
        }
    }
}

/// The changelog is skipped, because it names commands of earlier versions. So is the command reference: its examples
/// are tested with the help.
#[test]
fn relupctl_knows_the_commands_of_the_pages() {
    let pages = pages();
    let mut found = BTreeMap::new();
    for page in &pages {
        let path = &page.path;
        if path.ends_with("CHANGELOG.md") || path.starts_with(root().join("docs/reference/commands")) {
            continue;
        }
        found.extend(page.commands().into_iter().map(|arguments| (arguments, path)));
    }
    assert!(found.len() > 30, "the pages have more commands than these: {found:?}");
    let unknown = found.iter().filter_map(|(arguments, path)| {
        let why = refusal(arguments)?;
        Some(format!("{}: relupctl {}: {why}", path.display(), arguments.join(" ")))
    });
    let unknown: Vec<String> = unknown.collect();
    assert!(unknown.is_empty(), "commands that relupctl does not know:\n{}", unknown.join("\n"));
}

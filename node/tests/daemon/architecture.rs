//! Rules of the architecture, checked by reading the sources.

use regex::Regex;
use relupd_core::format::Format;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Paths below `node` that hold pure code.
const PURE: &[&str] = &[
    "core/src",
    "analysis/src/diff",
    "analysis/src/graph",
    "analysis/src/holders",
    "analysis/src/releases",
    "analysis/src/relup",
    "analysis/src/rules",
    "analysis/src/verdict",
    "release/src/verdict",
    "raft/src/voters/mod.rs",
];

/// Forbidden in them, outside of tests.
const FORBIDDEN: &[&str] = &[
    "async ",
    ".await",
    "tokio::",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::process",
    "std::thread",
    "::now()",
    "clock::monotonic",
    "clock::wall",
    "rand::",
    "std::env",
    // A grouped import would hide the paths above.
    "std::{",
];

fn rust_files(path: &Path, found: &mut Vec<PathBuf>) {
    if path.is_file() {
        found.push(path.to_owned());
    } else if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() || path.extension().is_some_and(|extension| extension == "rs") {
                rust_files(&path, found);
            }
        }
    }
}

/// Blanks the inline test modules, and keeps the line numbers. Other items with `#[cfg(test)]` stay.
fn without_tests(source: &str) -> String {
    let (mut code, mut previous, mut in_tests) = (String::new(), "", false);
    for line in source.lines() {
        let opens_module = line.ends_with(" {") && line.split(' ').take(2).any(|word| word == "mod");
        in_tests |= previous == "#[cfg(test)]" && opens_module;
        code.push_str(if in_tests { "" } else { line });
        code.push('\n');
        // rustfmt indents all other closing braces of the module.
        in_tests &= line != "}";
        previous = line;
    }
    code
}

/// The forbidden words in a file's product code, with their line numbers.
fn impurities(source: &str) -> Vec<(usize, &'static str)> {
    let code = without_tests(source);
    let mut found = Vec::new();
    for (number, line) in (1..).zip(code.lines()).filter(|(_, line)| !line.trim_start().starts_with("//")) {
        found.extend(FORBIDDEN.iter().filter(|word| line.contains(**word)).map(|word| (number, *word)));
    }
    found
}

#[test]
fn an_impurity_is_found_anywhere_outside_of_tests() {
    let lines = [
        "#[cfg(test)]",
        "mod tests;",
        "use std::fs;",
        "#[cfg(test)]",
        "pub(super) mod more_tests {",
        "    async fn wait() {",
        "    }",
        "    use std::thread;",
        "}",
        "// This does not use std::process.",
        "use std::{env, fmt};",
    ];
    assert_eq!(impurities(&lines.join("\n")), [(3, "std::fs"), (11, "std::{")]);
}

#[test]
fn modules_that_decide_are_pure() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for pure in PURE {
        assert!(root.join(pure).exists(), "{pure} has moved");
        rust_files(&root.join(pure), &mut files);
    }
    assert!(files.len() > 15, "the pure modules have moved: {files:?}");
    let mut impure = Vec::new();
    for file in files {
        for (line, word) in impurities(&fs::read_to_string(&file).unwrap()) {
            impure.push(format!("{}:{line}: {word}", file.display()));
        }
    }
    assert!(impure.is_empty(), "{}", impure.join("\n"));
}

/// The product's crates, relative to the workspace.
const PRODUCT: [&str; 10] = [
    "ctl",
    "node",
    "node/analysis",
    "node/core",
    "node/host",
    "node/net",
    "node/otp",
    "node/raft",
    "node/release",
    "node/sys",
];

/// The other folders, relative to the workspace, whose files must not import each other. Each is the root of a crate's modules.
const TEST_TOOLS: &[&str] =
    &["node/sim/src", "chaos-tests/src", "chaos-tests/local/src", "chaos-tests/xtask/src"];

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// A module's path within its crate.
type Module = Vec<String>;

/// The code of each module in a crate's folder of sources, without its tests.
fn modules(folder: &str) -> BTreeMap<Module, String> {
    let root = workspace().join(folder);
    let mut files = Vec::new();
    rust_files(&root, &mut files);
    let module = |file: &PathBuf| {
        let path = file.strip_prefix(&root).unwrap().with_extension("");
        let names = path.iter().map(|name| name.to_str().unwrap().to_owned());
        let module: Module = names.filter(|name| !["mod", "lib", "main"].contains(&name.as_str())).collect();
        let code = without_tests(&fs::read_to_string(file).unwrap());
        let is_binary = file.ends_with("main.rs") && root.join("lib.rs").exists();
        (!is_binary && !module.iter().any(|name| name == "tests")).then_some((module, code))
    };
    files.iter().filter_map(module).collect()
}

/// The paths that `code` names, with the braces of `use a::{b, c}` expanded.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let path = Regex::new(r"//.*|((?:\w+::)+)(?:\{([^}]*)\}|(\w+))").unwrap();
    let mut paths = Vec::new();
    for found in path.captures_iter(code) {
        let (Some(prefix), Some(rest)) = (found.get(1), found.get(2).or(found.get(3))) else { continue };
        for last in rest.as_str().split(',').filter_map(|name| name.split_whitespace().next()) {
            paths.push(prefix.as_str().split_terminator("::").chain(last.split("::")).collect());
        }
    }
    paths
}

/// The other modules of its crate that each module uses.
fn imports(modules: &BTreeMap<Module, String>) -> BTreeMap<&Module, BTreeSet<&Module>> {
    let resolve = |from: &Module, path: &[&str]| {
        let mut target = from.clone();
        for (index, name) in path.iter().enumerate() {
            let child = [target.clone(), vec![(*name).to_owned()]].concat();
            match *name {
                "crate" => target.clear(),
                "super" => drop(target.pop()),
                _ if modules.contains_key(&child) => target = child,
                _ if index == 0 => return None,
                _ => break,
            }
        }
        modules.get_key_value(&target).map(|(module, _)| module).filter(|module| *module != from)
    };
    let used = |(module, code): (_, &String)| {
        (module, paths(code).iter().filter_map(|path| resolve(module, path)).collect())
    };
    modules.iter().map(used).collect()
}

/// Strips modules that import nothing, or that nothing imports, until only the cycles remain.
fn cycles<'m>(mut imports: BTreeMap<&'m Module, BTreeSet<&'m Module>>) -> Vec<String> {
    loop {
        let before = imports.clone();
        imports.values_mut().for_each(|used| used.retain(|module| before.contains_key(module)));
        imports.retain(|module, used| !used.is_empty() && before.values().any(|used| used.contains(module)));
        if imports == before {
            let edges = imports.iter().flat_map(|(from, used)| used.iter().map(move |to| (from, to)));
            return edges.map(|(from, to)| format!("{} -> {}", from.join("::"), to.join("::"))).collect();
        }
    }
}

fn assert_no_cycles(folder: &str) {
    let modules = modules(folder);
    let imports = imports(&modules);
    assert!(imports.values().any(|used| !used.is_empty()), "no imports were found in {folder}");
    assert_eq!(cycles(imports), [""; 0], "{folder} has an import cycle; move what is shared to its own file");
}

#[test]
fn no_files_of_the_product_import_each_other() {
    for package in PRODUCT {
        assert_no_cycles(&format!("{package}/src"));
    }
}

#[test]
fn no_files_of_the_test_tools_import_each_other() {
    for folder in TEST_TOOLS {
        assert_no_cycles(folder);
    }
}

#[test]
fn the_rig_of_the_test_hosts_knows_no_scene() {
    let mut files = Vec::new();
    rust_files(&workspace().join("chaos-tests/src/hosts/rig"), &mut files);
    assert!(!files.is_empty(), "the rig has moved");
    files.retain(|file| fs::read_to_string(file).unwrap().contains("scenes::"));
    assert!(files.is_empty(), "{files:?}");
}

/// So it starts quickly, and runs even if the product does not compile.
#[test]
fn the_check_runner_depends_on_no_product_code() {
    let manifest = fs::read_to_string(workspace().join("chaos-tests/xtask/Cargo.toml")).unwrap();
    for (name, _) in dependencies(&manifest) {
        assert!(!name.starts_with("relup") && !name.starts_with("chaos"), "xtask depends on {name}");
    }
}

#[test]
fn a_cycle_between_a_module_and_its_child_is_found() {
    let files = [("a", "use b::Inner;"), ("a::b", "use super::{Outer, other};"), ("c", "crate::a::run()")];
    let modules =
        files.map(|(name, code)| (name.split("::").map(str::to_owned).collect(), code.to_owned())).into();
    assert_eq!(cycles(imports(&modules)), ["a -> a::b", "a::b -> a"]);
}

/// So an edit of the Erlang driver recompiles neither consensus nor QUIC, and the reverse.
#[test]
fn the_drivers_and_the_cluster_do_not_depend_on_each_other() {
    let (drivers, cluster) = (["host", "otp"], ["net", "raft"]);
    for (packages, others) in [(drivers, cluster), (cluster, drivers)] {
        for package in packages {
            let manifest =
                fs::read_to_string(workspace().join(format!("node/{package}/Cargo.toml"))).unwrap();
            for other in others {
                assert!(!manifest.contains(&format!("relupd-{other}")), "{package} depends on {other}");
            }
        }
    }
}

/// The names in the dependency sections of a manifest, with the folders whose code may use them.
fn dependencies(manifest: &str) -> Vec<(&str, &'static [&'static str])> {
    let mut folders: &[&str] = &[];
    let mut found = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            folders = match line {
                "[dependencies]" => &["src"],
                "[dev-dependencies]" => &["src", "tests"],
                "[build-dependencies]" => &["build.rs"],
                _ => &[],
            };
        } else if let Some((name, _)) = line.split_once(['.', ' ', '=']).filter(|_| !folders.is_empty())
            && !name.is_empty()
            && !name.starts_with('#')
        {
            found.push((name, folders));
        }
    }
    found
}

#[test]
fn every_dependency_is_used() {
    let mut unused = Vec::new();
    // `proto` is not among them: its code is generated.
    for package in PRODUCT.into_iter().chain([
        "node/sim",
        "chaos-tests",
        "chaos-tests/fuzz",
        "chaos-tests/local",
        "chaos-tests/xtask",
    ]) {
        let root = workspace().join(package);
        let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
        let dependencies = dependencies(&manifest);
        assert!(!dependencies.is_empty(), "{package} has dependencies");
        for (name, folders) in dependencies {
            let mut files = Vec::new();
            folders.iter().for_each(|folder| rust_files(&root.join(folder), &mut files));
            let module = name.replace('-', "_");
            let is_used = |file: &PathBuf| fs::read_to_string(file).unwrap().contains(&module);
            if !files.iter().any(is_used) {
                unused.push(format!("{package}: {name}"));
            }
        }
    }
    assert!(unused.is_empty(), "no code uses these dependencies: {unused:?}");
}

/// The product code of every package, by file.
fn product_sources() -> BTreeMap<PathBuf, String> {
    let mut files = Vec::new();
    for package in ["ctl", "node"] {
        rust_files(&workspace().join(package), &mut files);
    }
    files.retain(|file| {
        !file.iter().any(|part| ["tests", "tests.rs", "sim"].iter().any(|name| part == *name))
    });
    files.into_iter().map(|file| (file.clone(), without_tests(&fs::read_to_string(file).unwrap()))).collect()
}

/// Whatever builds a check has to name it. Other code may only compare a name, or decode a stored one.
#[test]
fn checks_are_built_only_where_they_are_decided() {
    let name = Regex::new(r#"([=!]= |&)?CheckName::(\w+)|\bCheck \{\s*name: ""#).unwrap();
    let builds_check = |code: &str| {
        name.captures_iter(code).any(|found| {
            found.get(1).is_none()
                && !matches!(found.get(2).map(|name| name.as_str()), Some("from" | "from_api"))
        })
    };
    let mut sources = product_sources();
    sources.retain(|_, code| builds_check(code));
    for place in [
        "core/src/checks",
        "host/src/driver/checks.rs",
        "otp/src/preflight",
        // The agent reports the steps that fail before and after the checks.
        "core/src/agent",
        "host/src/driver/fake",
    ] {
        let (before, path) = (sources.len(), workspace().join("node").join(place));
        sources.retain(|file, _| !file.starts_with(&path));
        assert!(sources.len() < before, "{place} builds no check");
    }
    assert!(sources.is_empty(), "move the checks out of {:?}", sources.keys());
}

#[test]
fn no_text_contains_its_hint() {
    // A log line is never decoded.
    let log = Regex::new(r"(?s)tracing::\w+!\(.*?\);\n").unwrap();
    let mut sources = product_sources();
    sources.retain(|file, code| {
        let code = log.replace_all(code, "");
        let mut code = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        let has_hint = code.any(|line| line.split("; hint: ").skip(1).any(|after| !after.starts_with('"')));
        has_hint && !file.ends_with("core/src/message.rs")
    });
    assert!(sources.is_empty(), "use `message!` or `#[diagnostic(help)]` in {:?}", sources.keys());
}

/// The variants that hold an error with hints, but would drop them.
fn variants_that_drop_hints(code: &str) -> Vec<String> {
    let definition =
        Regex::new(r"(?ms)^#\[derive\([^\n]*Diagnostic.*?(?:enum|struct) (\w+)(?:[^\n{]*;|.*?^[})])")
            .unwrap();
    let has_hints = Regex::new(r"diagnostic\((help|forward|transparent)").unwrap();
    let definitions: Vec<_> = definition.captures_iter(code).collect();
    let hinted = definitions.iter().filter(|found| has_hints.is_match(&found[0]));
    let names = Vec::from_iter(hinted.map(|found| &found[1]).chain(["AnyError", "Message", "Rejection"]));
    let field = Regex::new(&format!(r"(\(|\] |: |Box<)({})[,)> ]", names.join("|"))).unwrap();
    let variants = definitions.iter().flat_map(|found| found[0].split("#[error").skip(1));
    let forwards = Regex::new(r"diagnostic\((forward|transparent)|diagnostic_source").unwrap();
    variants
        .filter(|variant| field.is_match(variant) && !forwards.is_match(variant))
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_error_passes_on_the_hints_of_its_source() {
    let code = String::from_iter(product_sources().into_values());
    assert_eq!(variants_that_drop_hints(&code), Vec::<String>::new());
    let forgotten = code.replace("#[diagnostic(forward(0))]", "");
    assert!(variants_that_drop_hints(&forgotten).len() > 20);
}

/// The mentions of a format in which no daemon manages apps: by a constant, by a literal, or in words.
fn retired_formats(code: &str) -> Vec<&str> {
    let mention =
        r"Format::(?:FIRST|OF_0_[0-6])\b|\bFormat\((\d+)\)|\b[Ff]ormats?[ _](?:\n\s*//[/!]? )?(\d+)\b";
    let is_retired = |found: &regex::Captures<'_>| {
        let number = found.get(1).or(found.get(2));
        number.is_none_or(|number| Format(number.as_str().parse().unwrap()) < Format::OLDEST_LIVE)
    };
    Regex::new(mention)
        .unwrap()
        .captures_iter(code)
        .filter(is_retired)
        .map(|found| found.get_match().as_str())
        .collect()
}

/// Everything else runs only in a live format, so it needs no rule of an older one.
#[test]
fn only_the_state_names_a_retired_format() {
    let mut files = Vec::new();
    for folder in PRODUCT
        .map(|package| format!("{package}/src"))
        .iter()
        .map(String::as_str)
        .chain(TEST_TOOLS.iter().copied())
    {
        rust_files(&workspace().join(folder), &mut files);
    }
    let state = workspace().join("node/core/src/state");
    let (own, others): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.starts_with(&state));
    let mentions = |file: &&PathBuf| {
        let code = fs::read_to_string(file).unwrap();
        Vec::from_iter(retired_formats(&code).iter().map(|mention| format!("{}: {mention}", file.display())))
    };
    assert!(own.iter().flat_map(mentions).count() > 10, "the state has moved");
    assert_eq!(Vec::from_iter(others.iter().flat_map(mentions)), [""; 0], "move this to `state/migrate`");
}

#[test]
fn a_retired_format_is_found_in_code_and_in_words() {
    let code = "Format::OF_0_5 Format::OF_0_7 Format(14) Format(16) // Since format 12, and in format 15.";
    assert_eq!(retired_formats(code), ["Format::OF_0_5", "Format(14)", "format 12"]);
}

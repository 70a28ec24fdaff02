//! Runs relupd's modules from the boot script. An `-eval` only runs after the boot.

use super::copy_files::log;
use relupd_release::terms::{Term, external};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The collector starts after the first of these applications, and renews its hooks after the others: Elixir's logger
/// puts its own filter first, and telemetry accepts no handler until it runs. sasl starts the release handler.
const AFTER: [&str; 4] = ["stdlib", "logger", "telemetry", "sasl"];

/// Writes a copy of the boot script that also evaluates the file `hook`, and returns its path for `-boot`. Both paths
/// have no extension. If there is no copy, the app can still boot from the original.
///
/// `shipped` is the script that the release would boot by itself. It differs if the release was given another version.
pub(super) fn copy_with_hook(boot: &Path, shipped: &Path, hook: &str, directory: &Path) -> Option<PathBuf> {
    write_copy(boot, shipped, hook, directory)
        .inspect_err(|error| {
            log(&format!(
                "cannot copy the boot script {}.boot ({error}), so errors during the boot are not counted",
                boot.display()
            ))
        })
        .ok()
}

fn write_copy(boot: &Path, shipped: &Path, hook: &str, directory: &Path) -> io::Result<PathBuf> {
    let malformed = || io::Error::other("it is not a release's boot script");
    let mut script = read(boot)?;
    if boot != shipped {
        script = with_id_of(&script, &read(shipped)?).ok_or_else(malformed)?;
    }
    let script = with_hook(&script, hook).ok_or_else(malformed)?;
    // The version of a running VM is read from the end of this path.
    let version = boot.parent().and_then(Path::file_name).ok_or_else(malformed)?;
    let release = directory.join("releases").join(version);
    fs::create_dir_all(&release)?;
    let copy = release.join(boot.file_name().ok_or_else(malformed)?);
    fs::write(copy.with_added_extension("boot"), external::encode(&script))?;
    Ok(copy)
}

fn read(boot: &Path) -> io::Result<Term> {
    external::decode(&fs::read(boot.with_added_extension("boot"))?)
        .map_err(|error| io::Error::other(error.to_string()))
}

/// The app sees the version that it was built as. `relupd_releases:script_id/0` reports the other one to the daemon.
fn with_id_of(script: &Term, shipped: &Term) -> Option<Term> {
    let [tag, deployed_as, instructions] = script.as_tuple()? else { return None };
    let built_as = shipped.as_tuple()?.get(1)?;
    let mut all =
        vec![apply("persistent_term", "put", vec![Term::atom("relupd_script_id"), deployed_as.clone()])];
    all.extend_from_slice(instructions.as_list()?);
    Some(Term::Tuple(vec![tag.clone(), built_as.clone(), Term::List(all)]))
}

fn apply(module: &str, function: &str, arguments: Vec<Term>) -> Term {
    let call = vec![Term::atom(module), Term::atom(function), Term::List(arguments)];
    Term::Tuple(vec![Term::atom("apply"), Term::Tuple(call)])
}

/// `file:eval/1` returns its errors, and `init` ignores the result, so the hook cannot stop the boot.
fn with_hook(script: &Term, hook: &str) -> Option<Term> {
    let [tag, id, instructions] = script.as_tuple()? else { return None };
    let hook = apply("file", "eval", vec![Term::string(hook)]);
    let mut all = Vec::new();
    for instruction in instructions.as_list()? {
        all.push(instruction.clone());
        if started_by(instruction).is_some_and(|application| AFTER.contains(&application)) {
            all.push(hook.clone());
        }
    }
    Some(Term::Tuple(vec![tag.clone(), id.clone(), Term::List(all)]))
}

/// The application in `{apply, {application, start_boot, [Application, Type]}}`.
fn started_by(instruction: &Term) -> Option<&str> {
    let [_module, function, arguments] = instruction.as_tuple()?.get(1)?.as_tuple()? else { return None };
    if function.as_atom() != Some("start_boot") {
        return None;
    }
    arguments.as_list()?.first()?.as_atom()
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::terms::consult_one;

    fn script(hook: &str) -> Term {
        let start = |name: &str| format!("{{apply, {{application, start_boot, [{name}, permanent]}}}}");
        let [kernel, stdlib, logger, shop] = ["kernel", "stdlib", "logger", "shop"].map(start);
        let text = format!(
            r#"{{script, {{"shop", "1"}}, [{{progress, loaded}}, {kernel}, {stdlib}, {hook} {logger}, {hook} {shop}]}}."#
        );
        consult_one(text.as_bytes()).unwrap()
    }

    #[test]
    fn the_copy_differs_only_by_its_hooks_and_a_damaged_script_has_none() {
        let root = tempfile::tempdir().unwrap();
        let (release, private) = (root.path().join("1"), root.path().join("private"));
        fs::create_dir(&release).unwrap();
        let copy_of = |content: &[u8]| {
            fs::write(release.join("start.boot"), content).unwrap();
            copy_with_hook(&release.join("start"), &release.join("start"), "/hook", &private)
        };
        assert_eq!(copy_of(b"damaged"), None);
        assert_eq!(copy_of(&external::encode(&script(""))), Some(private.join("releases/1/start")));
        let copy = external::decode(&fs::read(private.join("releases/1/start.boot")).unwrap()).unwrap();
        assert_eq!(copy, script(r#"{apply, {file, eval, ["/hook"]}},"#));
    }
}

//! Runs relupd's modules from the boot script. An `-eval` only runs after the boot.

use super::copy_files::log;
use super::modules;
use relupd_core::chain;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_release::terms::{Term, external};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The collector starts after the first of these applications, and renews its hooks after the others: Elixir's logger
/// puts its own filter first, and telemetry accepts no handler until it runs. sasl starts the release handler.
const AFTER: [&str; 4] = ["stdlib", "logger", "telemetry", "sasl"];

/// What a copy of a boot script does beyond the original.
#[derive(Clone, Copy)]
pub(super) struct Additions<'a> {
    /// The path of expressions to evaluate during the boot.
    pub(super) hook: Option<&'a str>,
    /// Whether it first loads the modules of TLS distribution. The VM then cannot boot from the original.
    pub(super) has_tls: bool,
}

/// Writes a copy of the boot script into `directory`, and returns the path for `-boot`. Both paths have no extension.
/// If a VM can do without the copy, a failure is only logged, and the path is the original's.
///
/// `shipped` is the script that the release would boot by itself. It differs if the release was given another version.
pub(super) fn copy(
    [boot, shipped]: [&Path; 2],
    additions: Additions<'_>,
    directory: Result<PathBuf, LaunchError>,
) -> Result<PathBuf, LaunchError> {
    let copied = directory.and_then(|directory| {
        write_copy(boot, shipped, additions, &directory)
            .map_err(|source| io_error("copy the boot script", &boot.with_added_extension("boot"), source))
    });
    match copied {
        Err(error) if !additions.has_tls => {
            log(&format!("errors during the boot are not counted: {}", chain(&error)));
            Ok(boot.to_owned())
        }
        copied => copied,
    }
}

fn write_copy(
    boot: &Path,
    shipped: &Path,
    additions: Additions<'_>,
    directory: &Path,
) -> io::Result<PathBuf> {
    let malformed = || io::Error::other("it is not a release's boot script");
    let mut script = read(boot)?;
    if boot != shipped {
        script = with_id_of(&script, &read(shipped)?).ok_or_else(malformed)?;
    }
    let script = with_additions(&script, additions).ok_or_else(malformed)?;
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

fn load((name, code): (&str, &[u8])) -> Term {
    apply("erlang", "load_module", vec![Term::atom(name), Term::Binary(code.to_vec())])
}

/// `file:eval/1` returns its errors, and `init` ignores the result, so the hook cannot stop the boot.
fn with_additions(script: &Term, additions: Additions<'_>) -> Option<Term> {
    let [tag, id, instructions] = script.as_tuple()? else { return None };
    let hook = additions.hook.map(|hook| apply("file", "eval", vec![Term::string(hook)]));
    let mut all = Vec::new();
    if additions.has_tls {
        all.extend(modules::of_distribution().map(load));
    }
    for instruction in instructions.as_list()? {
        all.push(instruction.clone());
        if hook.is_some() && *instruction == Term::Tuple(vec![Term::atom("kernel_load_completed")]) {
            all.extend(modules::of_coverage().map(load));
            all.push(apply(modules::COVERAGE, "enable", Vec::new()));
        }
        if started_by(instruction).is_some_and(|application| AFTER.contains(&application)) {
            all.extend(hook.clone());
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

    /// Copies a boot script with this content. Returns the path for `-boot`, relative to the test's directory.
    fn copy_of(root: &Path, content: &[u8], has_tls: bool) -> Result<PathBuf, LaunchError> {
        let boot = root.join("1/start");
        fs::create_dir_all(root.join("1")).unwrap();
        fs::write(root.join("1/start.boot"), content).unwrap();
        let additions = Additions { hook: Some("/hook"), has_tls };
        let path = copy([&boot, &boot], additions, Ok(root.join("private")))?;
        Ok(path.strip_prefix(root).unwrap().to_owned())
    }

    #[test]
    fn the_copy_differs_only_by_its_hooks_and_a_damaged_script_has_none() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(copy_of(root.path(), b"damaged", false).unwrap(), Path::new("1/start"));
        let path = copy_of(root.path(), &external::encode(&script("")), false).unwrap();
        assert_eq!(path, Path::new("private/releases/1/start"));
        assert_eq!(read(&root.path().join(path)).unwrap(), script(r#"{apply, {file, eval, ["/hook"]}},"#));
    }

    #[test]
    fn with_tls_the_copy_loads_distribution_first_and_is_required() {
        let root = tempfile::tempdir().unwrap();
        let error = copy_of(root.path(), b"damaged", true).unwrap_err();
        assert!(chain(&error).starts_with("cannot copy the boot script"), "{error}");
        let path = copy_of(root.path(), &external::encode(&script("")), true).unwrap();
        let copied = read(&root.path().join(path)).unwrap();
        let instructions = copied.as_tuple().unwrap()[2].as_list().unwrap();
        for (instruction, module) in instructions.iter().zip(["relupd_cluster", "relupd_plain_dist"]) {
            let text = instruction.to_string().replace(' ', "");
            assert!(text.starts_with(&format!("{{apply,{{erlang,load_module,[{module},<<")));
        }
    }
}

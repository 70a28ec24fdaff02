//! Keeps the variables that an app gets at run time out of its build, and finds the files that would ignore their values.

use crate::project::Build;
use crate::project::tool::code_of;
use regex::Regex;
use relupd_core::message;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;
use std::collections::BTreeSet;
use std::path::Path;

/// Any build needs its own values of these, whatever the app gets.
const OF_THE_MACHINE: [&str; 7] = ["HOME", "LANG", "LC_ALL", "MIX_ENV", "PATH", "TMPDIR", "USER"];

/// The files that Mix evaluates while it builds a release for production.
const BUILD_TIME: [&str; 2] = ["config/config.exs", "config/prod.exs"];
/// Older projects have this file too. It only counts if one of the others imports it.
const SECRETS: &str = "config/prod.secret.exs";

const START_SCRIPT: &str = "rel/env.sh.eex";

/// The names of the variables that the app gets from its spec, its secrets or relupd, and that its build has not asked for.
pub(crate) fn at_run_time(spec: &AppSpec, build: &Build, secrets: &[v1::Secret]) -> BTreeSet<String> {
    let mentioned = spec.required_secrets();
    let is_passed = |secret: &&v1::Secret| {
        (secret.passed || secret.variables.contains(&secret.name))
            && !mentioned.contains(secret.name.as_str())
    };
    let mut names = BTreeSet::from_iter(spec.environment.keys().cloned());
    names.extend(secrets.iter().filter(is_passed).map(|secret| secret.name.clone()));
    if spec.is_behind_proxy() {
        names.extend(["PORT", "PHX_HOST"].map(str::to_owned));
    }
    names.retain(|name| !OF_THE_MACHINE.contains(&name.as_str()) && !build.secrets.contains(name));
    names
}

pub(crate) fn risk(project: &Path, names: &BTreeSet<String>) -> Option<Risk> {
    let imports_secrets = BUILD_TIME.iter().any(|file| code_of(&project.join(file)).contains(".secret.exs"));
    let files = BUILD_TIME.into_iter().chain(imports_secrets.then_some(SECRETS)).chain([START_SCRIPT]);
    let files = files.map(|file| (file, code_of(&project.join(file))));
    let found = Vec::from_iter(files.flat_map(|(file, code)| shadowed_in(file, &code, names)));
    (!found.is_empty()).then(|| {
        let what = message!(
            "the app would not get the value that you have given a variable: {}", found.join("; ");
            hint: "read such a variable in config/runtime.exs, and do not set it in {START_SCRIPT}; if the build needs its \
                own value, list it in `build.secrets`"
        );
        Risk::new(RiskKind::ShadowedVariable, what)
    })
}

/// An assignment that uses the variable, as in `A="${A:-1}"`, keeps its value.
fn shadowed_in(file: &str, code: &str, names: &BTreeSet<String>) -> Vec<String> {
    let (pattern, verb) = match file == START_SCRIPT {
        true => (r"^\s*(?:export\s+)?(\w+)=", "overrides"),
        false => (r#"System\.(?:get_env|fetch_env!?)\(\s*"(\w+)""#, "reads, at build time,"),
    };
    let pattern = Regex::new(pattern).expect("the patterns are constants");
    let mut found = Vec::new();
    for (line, number) in code.lines().zip(1..) {
        for name in pattern.captures_iter(line).filter_map(|groups| Some(groups.get(1)?.as_str())) {
            if names.contains(name)
                && ![format!("${name}"), format!("${{{name}")].iter().any(|own| line.contains(own))
            {
                found.push(format!("{file}:{number} {verb} {name}"));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::project;

    #[test]
    fn a_variable_that_the_build_reads_or_the_start_script_sets_is_named_with_its_line() {
        let project = project(&[
            (
                "config/prod.exs",
                "# System.get_env(\"KEY\")\nkey: System.get_env(\"KEY\"), other: System.get_env(\"SHA\")",
            ),
            ("config/runtime.exs", "System.get_env(\"KEY\")"),
            ("rel/env.sh.eex", "export POOL=\"${POOL:-5}\"\nexport ECTO_IPV6=\"true\""),
        ]);
        let names = |all: &[&str]| BTreeSet::from_iter(all.iter().map(ToString::to_string));
        let found = risk(project.path(), &names(&["KEY", "POOL", "ECTO_IPV6"])).unwrap().what.text;
        assert!(
            found.ends_with(
                ": config/prod.exs:2 reads, at build time, KEY; rel/env.sh.eex:2 overrides ECTO_IPV6"
            ),
            "{found}"
        );
        assert_eq!(risk(project.path(), &names(&["POOL"])), None);
    }

    #[test]
    fn a_file_of_secrets_counts_only_if_it_is_imported() {
        for (configuration, counts) in
            [("import_config \"prod.secret.exs\"", true), ("# import_config \"prod.secret.exs\"", false)]
        {
            let project =
                project(&[("config/prod.exs", configuration), (SECRETS, "System.get_env(\"KEY\")")]);
            assert_eq!(risk(project.path(), &["KEY".to_owned()].into()).is_some(), counts, "{configuration}");
        }
    }
}

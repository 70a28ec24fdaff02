//! Inspects an erlang.mk project. Its Makefile is read as text, because make would fetch the dependencies.

use super::facts::{Facts, NO_DEBUG_INFO};
use super::relx::{Relx, name_of, terms};
use crate::project::tool::{Tool, code_of};
use relupd_core::ensure;
use std::path::Path;

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    ensure!(
        ["relx.config", "relx.config.script"].iter().any(|file| project.join(file).is_file()),
        "the project has no relx.config, so it defines no release";
        hint: "run `make bootstrap-rel`"
    );
    let makefile = code_of(&project.join("Makefile")).replace("\\\n", " ");
    let assignments = Vec::from_iter(makefile.lines().filter_map(|line| line.split_once('=')));
    let is_for =
        |left: &str, variable: &str| left.trim_end_matches([' ', '\t', '+', ':', '?']).trim() == variable;
    let words = |variable: &'static str| {
        let own = assignments.iter().filter(move |(left, _)| is_for(left, variable));
        own.flat_map(|(_, value)| value.split_whitespace())
    };
    let dependencies = ["DEPS", "LOCAL_DEPS"].into_iter().flat_map(words).map(str::to_owned).collect();
    // The last option counts in this file.
    let mut options = terms(project, "relx.config")?;
    let (releases, others): (Vec<_>, Vec<_>) =
        options.drain(..).partition(|option| name_of(option) == Some("release"));
    options.extend(releases.into_iter().chain(others.into_iter().rev()));
    let mut facts =
        Relx { tool: Tool::ErlangMk, file: "relx.config", options, dependencies }.inspect(project, wanted)?;
    let replaces_default =
        assignments.iter().any(|(left, _)| is_for(left, "ERLC_OPTS") && !left.ends_with('+'));
    if replaces_default && !words("ERLC_OPTS").any(|word| word == "+debug_info" || word.contains('$')) {
        facts.lacks.push(format!("{NO_DEBUG_INFO}; add +debug_info to ERLC_OPTS in the Makefile"));
    }
    facts.sources.insert("Makefile".to_owned(), makefile);
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::project;

    fn facts(makefile: &str, relx: &str) -> Facts {
        let relx =
            format!("{{release, {{shop, \"1\"}}, [shop]}}. {{release, {{other, \"1\"}}, [sasl]}}. {relx}");
        inspect(project(&[("Makefile", makefile), ("relx.config", &relx)]).path(), None).unwrap()
    }

    #[test]
    fn the_makefile_names_the_dependencies_and_the_compiler_options() {
        let found = facts(
            "DEPS = jsx \\\n cowboy\nLOCAL_DEPS += sasl\nTEST_DEPS = gun\nERLC_OPTS += -Werror",
            "{mode, prod}.",
        );
        assert_eq!(Vec::from_iter(&found.uses), ["cowboy", "jsx", "sasl", "shop"]);
        assert!(found.release == "shop" && found.lacks.is_empty(), "{found:?}");

        let lacks = facts("ERLC_OPTS = -Werror", "").lacks.concat();
        for part in ["sasl", "{dev_mode, false}. {include_erts, true}.", "+debug_info"] {
            assert!(lacks.contains(part), "{lacks}");
        }
    }
}

//! Inspects a rebar3 project, as its profile `prod` builds it.

use super::facts::{Facts, NO_DEBUG_INFO};
use super::relx::{Relx, name_of, terms};
use crate::project::tool::Tool;
use relupd_release::terms::Term;
use std::path::Path;

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    let base = Term::List(terms(project, "rebar.config")?);
    let sections = [base.get("profiles").and_then(|profiles| profiles.get("prod")), Some(&base)];
    let in_all = |key| {
        Vec::from_iter(
            sections.iter().flatten().filter_map(|section| section.get(key)?.as_list()).flatten().cloned(),
        )
    };
    // rebar3 reads relx.config only if rebar.config has no options for relx.
    let (file, options) = match in_all("relx") {
        own if own.is_empty() && project.join("relx.config").is_file() => {
            ("relx.config", terms(project, "relx.config")?)
        }
        own => ("rebar.config", own),
    };
    let dependencies = in_all("deps").iter().filter_map(name_of).map(str::to_owned).collect();
    let mut facts = Relx { tool: Tool::Rebar3, file, options, dependencies }.inspect(project, wanted)?;
    let compiler = in_all("erl_opts");
    if compiler.iter().filter_map(Term::as_atom).find(|name| name.ends_with("debug_info"))
        == Some("no_debug_info")
    {
        facts.lacks.push(format!(
            "{NO_DEBUG_INFO}; remove no_debug_info from erl_opts in rebar.config. To keep it out of the release, give \
             relx {{debug_info, strip}}"
        ));
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::project;

    const RELEASE: &str = r#"{relx, [{release, {shop, "1"}, [shop]}]}."#;

    fn facts(rebar: &str, more: &[(&str, &str)]) -> Facts {
        inspect(project(&[&[("rebar.config", rebar)], more].concat()).path(), None).unwrap()
    }

    #[test]
    fn relx_config_counts_unless_rebar_config_has_options_for_relx() {
        let relx = [("relx.config", r#"{release, {other, "1"}, [shop, sasl]}."#)];
        assert_eq!(facts("{deps, []}.", &relx).release, "other");
        assert_eq!(facts(RELEASE, &relx).release, "shop");
    }

    #[test]
    fn the_default_release_is_chosen_and_has_the_applications_of_its_base() {
        let releases = r#"{release, {base, "1"}, [sasl]}. {release, {shop, "1", {extend, base}}, [shop]}."#;
        let found = facts(
            "{deps, []}.",
            &[("relx.config", &format!(r#"{releases} {{default_release, shop, "1"}}."#))],
        );
        assert_eq!(found.release, "shop");
        assert!(found.lacks.is_empty(), "{:?}", found.lacks);
    }

    #[test]
    fn applications_are_also_read_from_a_script() {
        let script = "{application, shop, Vars ++ [{applications, [kernel,\n sasl]}, {included_applications, [mnesia | More]}]}.";
        let found = facts(RELEASE, &[("src/shop.app.src.script", script)]);
        assert!(found.lacks.is_empty() && found.uses.contains("mnesia"), "{found:?}");
    }

    #[test]
    fn the_profile_decides_about_debug_information() {
        for (base, prod, warns) in
            [("debug_info", "no_debug_info", true), ("no_debug_info", "debug_info", false)]
        {
            let options = format!(
                "{{erl_opts, [{base}]}}. {{profiles, [{{prod, [{{erl_opts, [{prod}]}}]}}]}}. {RELEASE}"
            );
            assert_eq!(facts(&options, &[]).lacks.concat().contains("no_debug_info"), warns, "{options}");
        }
    }

    #[test]
    fn a_release_that_only_a_script_defines_is_taken_on_trust() {
        let project = project(&[("rebar.config", ""), ("rebar.config.script", "CONFIG.")]);
        assert!(inspect(project.path(), None).is_err());
        let found = inspect(project.path(), Some("shop")).unwrap();
        assert!(
            found.release == "shop" && found.doubts.concat().contains("does not run rebar.config.script")
        );
    }

    #[test]
    fn a_relative_path_into_lib_is_named() {
        let found = facts(RELEASE, &[("config/sys.config", "[{shop,\n [{key, \"lib/shop-1/priv/key\"}]}].")]);
        assert!(found.lacks.concat().contains("config/sys.config:2"), "{:?}", found.lacks);
    }
}

//! What a release's configuration says about its code. Scripts are searched as text, and never evaluated.

use super::program::Program;
use relupd_release::function::{FunctionId, source_name};
use relupd_release::info::elixir_providers;
use relupd_release::rel::Application;
use relupd_release::terms::{Term, consult_one};
use std::collections::BTreeSet;

pub(crate) struct Configuration {
    /// The callback modules of the release's applications.
    pub(crate) application_modules: BTreeSet<String>,
    /// Elixir's config providers, as the source names them.
    providers: Vec<String>,
    sys_config: String,
    runtime_script: String,
}

impl Configuration {
    pub(crate) fn of(program: &Program<'_>) -> Self {
        let mut application_modules = BTreeSet::new();
        for application in &program.info.applications {
            let resource = app_resource(program, application);
            let module = resource.get("mod").and_then(|start| start.as_tuple()?.first()?.as_atom());
            application_modules.extend(module.map(str::to_owned));
        }
        let sys_config = program.own_file("sys.config").unwrap_or_default();
        let runtime_script = program.own_file("runtime.exs").unwrap_or_default();
        Self {
            application_modules,
            // Only rebar3 ships a `sys.config` that is no term before its variables are replaced, and it has no providers.
            providers: consult_one(&sys_config).iter().flat_map(elixir_providers).collect(),
            sys_config: String::from_utf8_lossy(&sys_config).into_owned(),
            runtime_script: String::from_utf8_lossy(&runtime_script).into_owned(),
        }
    }

    pub(crate) fn may_name_module(&self, module: &str) -> bool {
        self.sys_config.contains(module) || self.runtime_script.contains(source_name(module))
    }

    /// Whether the configuration may name this function, as in `{M, F, A}` or `&M.f/1`.
    pub(crate) fn may_name_function(&self, function: &FunctionId) -> bool {
        let alias = function.module.rsplit('.').next().unwrap_or_default();
        let starts_with_the_name = |after_module: &str| {
            let rest = after_module.trim_start_matches(['\'', ',', ':', '.', ' ', '\n', '\t']);
            rest.strip_prefix(&function.name).is_some_and(|after| after.starts_with(['\'', ',', '}', '/']))
        };
        self.sys_config.split(&function.module).skip(1).any(starts_with_the_name)
            || self.runtime_script.split(alias).skip(1).any(starts_with_the_name)
    }

    /// Whether every boot calls this function, to evaluate the configuration or to start an application.
    pub(crate) fn is_called_by_the_boot(&self, function: &FunctionId) -> bool {
        if function.is("start", 2) || function.is("start_phase", 3) {
            if self.application_modules.contains(&function.module) {
                return true;
            }
        } else if function.is("load", 2)
            && self.providers.iter().any(|one| one == source_name(&function.module))
        {
            return true;
        }
        // Most functions are ruled out by their name alone, which is faster than writing out their call.
        self.runtime_script.contains(&function.name) && self.runtime_script.contains(&shortest_call(function))
    }
}

/// `Defaults.size(` for `Shop.Defaults.size/0`, which is how a script with an alias calls it.
fn shortest_call(function: &FunctionId) -> String {
    let written = function.to_string();
    let call = written.rsplit_once('/').map_or(written.as_str(), |(call, _arity)| call);
    let aliased = call.rmatch_indices('.').nth(1).map_or(call, |(dot, _)| &call[dot + 1..]);
    format!("{aliased}(")
}

/// The properties in an application's `.app` file.
pub(crate) fn app_resource(program: &Program<'_>, application: &Application) -> Term {
    let content =
        program.file(&format!("lib/{application}/ebin/{}.app", application.name)).unwrap_or_default();
    if let Ok(Term::Tuple(elements)) = consult_one(&content)
        && let Some(properties) = elements.get(2)
    {
        return program.noise().removed(properties);
    }
    // A file that cannot be parsed stands in for `mod`, so that any change in it calls for a restart.
    Term::List(vec![Term::Tuple(vec![Term::atom("mod"), Term::Binary(content)])])
}

//! What a release's configuration says about its code. Scripts are searched as text, and never evaluated.

use super::program::Program;
use crate::libraries::LIBRARIES;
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
    /// The content of `sys.config`. `None` if it is no term before its variables are replaced, as may happen with rebar3.
    pub(crate) options: Option<Term>,
    /// The atoms in each value of `sys.config`, and in each default of an `.app` file.
    atoms_of_values: Vec<BTreeSet<String>>,
    sys_config: String,
    runtime_script: String,
}

impl Configuration {
    pub(crate) fn of(program: &Program<'_>) -> Self {
        let mut application_modules = BTreeSet::new();
        let mut atoms_of_values = Vec::new();
        for application in &program.info.applications {
            let resource = app_resource(program, application);
            let module = resource.get("mod").and_then(|start| start.as_tuple()?.first()?.as_atom());
            application_modules.extend(module.map(str::to_owned));
            atoms_of_values.extend(resource.get("env").into_iter().flat_map(values_of_pairs).map(atoms_in));
        }
        let sys_config = program.own_file("sys.config").unwrap_or_default();
        let runtime_script = program.own_file("runtime.exs").unwrap_or_default();
        let options = consult_one(&sys_config).ok();
        let environments = options.iter().flat_map(values_of_pairs);
        atoms_of_values.extend(environments.flat_map(values_of_pairs).map(atoms_in));
        Self {
            application_modules,
            atoms_of_values,
            providers: options.iter().flat_map(elixir_providers).collect(),
            options,
            sys_config: String::from_utf8_lossy(&sys_config).into_owned(),
            runtime_script: String::from_utf8_lossy(&runtime_script).into_owned(),
        }
    }

    pub(crate) fn may_name_module(&self, module: &str) -> bool {
        contains_name(&self.sys_config, module) || contains_name(&self.runtime_script, source_name(module))
    }

    pub(crate) fn script_contains(&self, text: &str) -> bool {
        self.runtime_script.contains(text)
    }

    /// Whether the configuration may name this function, as in `{M, F, A}` or `&M.f/1`, to something that can keep its
    /// result.
    pub(crate) fn may_name_function(&self, function: &FunctionId) -> bool {
        let alias = function.module.rsplit('.').next().unwrap_or_default();
        let starts_with_the_name = |after_module: &str| {
            let rest = after_module.trim_start_matches(['\'', ',', ':', '.', ' ', '\n', '\t']);
            rest.strip_prefix(&function.name).is_some_and(|after| after.starts_with(['\'', ',', '}', '/']))
        };
        let mentions = |text: &str| {
            text.split(&function.module).skip(1).filter(|rest| starts_with_the_name(rest)).count()
        };
        let mentions_for_responses = self.options_for_responses().map(|option| mentions(&option.to_string()));
        mentions(&self.sys_config) > mentions_for_responses.sum()
            || self.runtime_script.split(alias).skip(1).any(starts_with_the_name)
    }

    /// Whether a value in the application environment may have both this function's module and its name, in any form.
    pub(crate) fn may_supply_callee(&self, FunctionId { module, name, .. }: &FunctionId) -> bool {
        let alias = source_name(module).rsplit('.').next().unwrap_or_default();
        let is_in_script = contains_name(&self.runtime_script, &format!(":{name}"))
            && contains_name(&self.runtime_script, alias);
        let is_in_template = self.options.is_none()
            && contains_name(&self.sys_config, module)
            && contains_name(&self.sys_config, name);
        is_in_script
            || is_in_template
            || self.atoms_of_values.iter().any(|atoms| atoms.contains(module) && atoms.contains(name))
    }

    /// Whether that may be so for any function of this module. It is much faster to ask than for each of them.
    pub(crate) fn may_supply_module(&self, module: &str) -> bool {
        let alias = source_name(module).rsplit('.').next().unwrap_or_default();
        self.may_name_module(module)
            || contains_name(&self.runtime_script, alias)
            || self.atoms_of_values.iter().any(|atoms| atoms.contains(module))
    }

    /// The options that name the templates of error pages. What those render goes into one response.
    fn options_for_responses(&self) -> impl Iterator<Item = &Term> {
        self.options.iter().flat_map(|options| options.values_under(&LIBRARIES.phoenix.error_pages_option))
    }

    /// Whether every boot calls this function, to evaluate the configuration or to start an application.
    pub(crate) fn is_called_by_the_boot(&self, function: &FunctionId) -> bool {
        let starts = function.is("start", 2) || function.is("start_phase", 3);
        (starts && self.application_modules.contains(&function.module))
            || self.is_called_to_configure(function)
    }

    /// Whether the evaluation of the configuration may call any function of this module by name.
    pub(crate) fn may_run_module(&self, module: &str) -> bool {
        let name = source_name(module);
        self.providers.iter().any(|one| one == name)
            || contains_name(&self.runtime_script, name.rsplit('.').next().unwrap_or_default())
    }

    /// Whether the evaluation of the configuration calls this function by name.
    pub(crate) fn is_called_to_configure(&self, function: &FunctionId) -> bool {
        if function.is("load", 2) && self.providers.iter().any(|one| one == source_name(&function.module)) {
            return true;
        }
        // Most functions are ruled out by their name alone, which is faster than writing out their call.
        self.runtime_script.contains(&function.name) && self.runtime_script.contains(&shortest_call(function))
    }
}

/// The second element of each pair in a list.
fn values_of_pairs(list: &Term) -> impl Iterator<Item = &Term> {
    list.as_list().into_iter().flatten().filter_map(|pair| pair.as_tuple()?.get(1))
}

fn atoms_in(value: &Term) -> BTreeSet<String> {
    value.parts().filter_map(Term::as_atom).map(str::to_owned).collect()
}

/// Whether a text contains a name, and not only as the start of a longer one, as `Mailer` contains `Mail`.
fn contains_name(text: &str, name: &str) -> bool {
    let continues = |rest: &str| rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    text.split(name).skip(1).any(|rest| !continues(rest))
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

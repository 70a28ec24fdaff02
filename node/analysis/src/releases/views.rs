//! What the constants of routers and LiveViews say about routes and layouts.

use super::program::Program;
use crate::libraries::LIBRARIES;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LiveRoute {
    pub(crate) view: String,
    /// The action, and the name and the options of the `live_session`. The session's version differs in each build.
    settings: String,
    /// The layout that the `live_session` gives to its views.
    pub(crate) layouts: Vec<FunctionId>,
}

pub(crate) fn live_routes(program: &Program<'_>, router: &str) -> BTreeSet<LiveRoute> {
    let route = |term: &Term| {
        let [view, action, _options, session] = term.as_tuple()? else { return None };
        let name = session.get("name")?;
        let options = program.noise().removed(session.get("extra")?);
        Some(LiveRoute {
            view: view.as_atom()?.to_owned(),
            settings: format!("{action} {name} {options}"),
            layouts: layouts_in(program, &options),
        })
    };
    program.literals(router).iter().flat_map(Term::parts).filter_map(route).collect()
}

/// The functions that render the layouts which a LiveView or a hook names.
pub(crate) fn layouts_of(program: &Program<'_>, module: &str) -> Vec<FunctionId> {
    program.literals(module).iter().flat_map(|literal| layouts_in(program, literal)).collect()
}

fn layouts_in(program: &Program<'_>, options: &Term) -> Vec<FunctionId> {
    let layouts = options.values_under(&LIBRARIES.phoenix.layout_option);
    layouts.filter_map(|layout| function_of_layout(program, layout)).collect()
}

/// `{Layouts, :app}` stands for `app/1`. A module that uses `Phoenix.View` has `"app.html"/1` or only `render/2` instead.
fn function_of_layout(program: &Program<'_>, layout: &Term) -> Option<FunctionId> {
    let [module, template] = layout.as_tuple()? else { return None };
    let module = module.as_atom()?;
    let template = template.as_atom().or_else(|| str::from_utf8(template.as_bytes()?).ok())?;
    let interface = program.interface(module)?;
    for name in [template.to_owned(), format!("{template}.html")] {
        if interface.exports(&name, 1) {
            return Some(FunctionId::new(module, &name, 1));
        }
    }
    Some(FunctionId::new(module, "render", 2))
}

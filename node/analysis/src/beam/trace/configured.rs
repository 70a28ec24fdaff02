//! Recognizes the calls whose module and name come from the application environment, as in
//!
//! ```erlang
//! {ok, {Module, Name}} = application:get_env(shop, uploader),
//! Module:Name(File)
//! ```

use super::site::{Site, Target, Trace};
use super::value::{Origin, Value};
use crate::beam::file::code::ModuleCode;
use crate::libraries::LIBRARIES;

/// A value is followed through this many calls within its module.
const MAX_CALLS: usize = 4;

/// Gives each such call the target [`Target::Configured`].
pub(super) fn mark_calls(code: &ModuleCode<'_>, traces: &mut [Trace]) {
    let module = Module { code, traces };
    let mut found = Vec::new();
    for (function, trace) in traces.iter().enumerate() {
        for (index, site) in trace.sites.iter().enumerate() {
            if module.is_configured_call(function, site) {
                found.push((function, index));
            }
        }
    }
    for (function, index) in found {
        traces[function].sites[index].target = Target::Configured;
    }
}

#[derive(Clone, Copy)]
struct Module<'m, 'b> {
    code: &'m ModuleCode<'b>,
    traces: &'m [Trace],
}

impl Module<'_, '_> {
    fn is_configured_call(self, function: usize, site: &Site) -> bool {
        let Target::Dynamic { module: None, name: None, arity } = site.target else { return false };
        // The module and the name follow the arguments, except in a call of `apply/3`.
        let module_and_name = site.arguments.iter().skip(arity.unwrap_or(0) as usize).take(2);
        site.is_call
            && module_and_name.into_iter().all(|value| self.is_configured(function, value, MAX_CALLS))
    }

    /// Whether a value in this function is made only of what was read from the environment.
    fn is_configured(self, function: usize, value: &Value, calls_left: usize) -> bool {
        let is_configured = |origin: &Origin| match *origin {
            Origin::Site(index) => {
                self.returns_configured(function, &self.traces[function].sites[index], calls_left)
            }
            Origin::Parameter(number) | Origin::WholeParameter(number) => {
                self.is_always_given_configured(function, number as usize, calls_left)
            }
        };
        !value.origins.is_empty() && value.origins.iter().all(is_configured)
    }

    fn returns_configured(self, function: usize, site: &Site, calls_left: usize) -> bool {
        let functions = &LIBRARIES.functions;
        let Some(calls_left) = calls_left.checked_sub(1) else { return false };
        // A constant that names a module has an origin too, so a default that names code does not pass.
        let is_constant = |argument: &Value| argument.origins.is_empty();
        match &site.target {
            _ if !site.is_call => false,
            Target::Remote(callee) if functions.reading_configuration.contains(callee) => {
                site.arguments.iter().skip(2).all(is_constant)
            }
            Target::Remote(callee) if functions.picking.contains(callee) => {
                let inputs = Value::computed("inputs", &site.arguments);
                self.is_configured(function, &inputs, calls_left)
            }
            Target::Local(callee) => self.is_configured(*callee, &self.traces[*callee].result, calls_left),
            _ => false,
        }
    }

    fn is_always_given_configured(self, function: usize, parameter: usize, calls_left: usize) -> bool {
        let Some(calls_left) = calls_left.checked_sub(1) else { return false };
        if self.code.is_exported(function) {
            return false;
        }
        self.traces.iter().enumerate().all(|(caller, trace)| {
            let mut uses = trace.sites.iter().filter(|site| site.target == Target::Local(function));
            uses.all(|site| {
                let argument = site.arguments.get(parameter);
                site.is_call
                    && argument.is_some_and(|argument| self.is_configured(caller, argument, calls_left))
            })
        })
    }
}

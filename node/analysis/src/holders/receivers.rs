//! Finds the code that may receive a message whose destination is computed.
//!
//! A process has to match a message's tag to make use of it, so only code that contains the tag can be the receiver. And a
//! library knows only its own processes, and those that have called it.

use super::code::Code;
use super::messages::Kind;
use super::processes::{Lasting, lasting_callers, role};
use super::strangers;
use crate::beam::{Interface, Known, Origin, Site, Target, Trace, Value};
use crate::libraries::{Effect, FunctionSet, LIBRARIES};
use relupd_release::function::FunctionId;

/// A whole message is followed through this many helpers.
const MAX_HELPERS: usize = 3;

pub(super) enum Receiver {
    /// The processes of this module, which handle the message in a callback.
    Processes(String),
    /// A function that waits for the message.
    Function(FunctionId),
    /// A function of a library that waits for a message from the same library. If it returns the value, it does so to the call
    /// that has caused the message, whose result is tainted already.
    WithinLibrary(FunctionId),
    /// The loop of a process, which never returns the value.
    Loop(FunctionId),
}

/// The receivers of a message that the module `sender` sends with the function `sent_with`. `None` if they are unknown.
pub(super) fn find(
    code: &Code<'_>,
    sender: &str,
    sent_with: &FunctionId,
    message: &Known,
) -> Option<Vec<Receiver>> {
    if let Some(tag) = message.first_atom() {
        return of_tag(code, sender, sent_with, tag);
    }
    // The destination of a call, a cast or an update is any server or agent that the library was given.
    if !code.is_library(sender) || is_for_a_server(sent_with) {
        return None;
    }
    Some(known_to_library(code, sender))
}

fn is_for_a_server(sent_with: &FunctionId) -> bool {
    !LIBRARIES.processes.plain_sends.contains(sent_with)
}

/// Everything that lasts, and that runs code of the library which the module `sender` belongs to.
fn known_to_library(code: &Code<'_>, sender: &str) -> Vec<Receiver> {
    let library = code.program.application(sender);
    let modules = code.analyzed.iter().filter(|(name, _)| code.program.application(name) == library);
    let receiver = |caller| match caller {
        Lasting::Callbacks(module) => Receiver::Processes(module),
        Lasting::Loop(function) => Receiver::Loop(function),
    };
    lasting_callers(code, modules.flat_map(|(_, module)| module.exported()))
        .into_iter()
        .map(receiver)
        .collect()
}

/// `None` if the message must be meant for code that is not analyzed.
fn of_tag(code: &Code<'_>, sender: &str, sent_with: &FunctionId, tag: &str) -> Option<Vec<Receiver>> {
    let callbacks = Kind::sent_with(sent_with).callbacks();
    // A library knows no tag of another library, unless the app passes messages between them.
    let may_receive = |module: &str| {
        if code.is_library(sender) && code.is_library(module) {
            code.program.application(module) == code.program.application(sender)
        } else {
            strangers::may_know_processes(code, sender, module)
        }
    };
    let mut receivers = Vec::new();
    for name in code.graph.modules_with_name(tag).into_iter().filter(|name| may_receive(name)) {
        if code.analyzed_module(name).is_some_and(|module| handles(code, module, callbacks, tag)) {
            receivers.push(Receiver::Processes(name.to_owned()));
        }
    }
    for symbol in code.graph.users_of(tag) {
        let function = code.function(symbol);
        let waits = code.program.calls_of(symbol).waits(symbol);
        if !waits || !code.is_analyzed(&function.module) || !may_receive(&function.module) {
            continue;
        }
        if !code.is_library(sender) || !code.is_library(&function.module) {
            receivers.push(Receiver::Function(function));
        } else {
            receivers.push(Receiver::WithinLibrary(function));
        }
    }
    // A library may offer messages that this app never asks for. Everything else that is sent is meant for someone.
    let is_offer = code.is_library(sender) && !is_for_a_server(sent_with);
    if receivers.is_empty() && !is_offer {
        return None;
    }
    for (name, module) in &code.analyzed {
        if takes_any_message(code, module, callbacks) && may_receive(name) {
            receivers.push(Receiver::Processes((*name).to_owned()));
        }
    }
    Some(receivers)
}

/// Whether one of these callbacks of the module, or a helper in the same module, contains the tag.
fn handles(code: &Code<'_>, module: &Interface, callbacks: &FunctionSet, tag: &str) -> bool {
    if role(module).is_none() {
        return false;
    }
    // The callbacks of a state machine may be named after its states.
    if module.mentions("state_functions") {
        return true;
    }
    let bodies = code.program.bodies(&module.module);
    let mut handlers = bodies.functions.keys().filter(|function| callbacks.contains(function));
    handlers.any(|handler| bodies.below(handler).any(|body| body.atoms.contains(tag)))
}

/// Whether one of these callbacks may keep a message, or pass it on, without looking at its tag.
fn takes_any_message(code: &Code<'_>, module: &Interface, callbacks: &FunctionSet) -> bool {
    if role(module).is_none() || !module.exports_one_of(callbacks) {
        return false;
    }
    let traces = code.traces(&module.module);
    let matches_no_tag = |handler: &Trace| {
        let body = code.program.bodies(&module.module).functions.get(&handler.id);
        body.is_some_and(|body| body.atoms.is_subset(&LIBRARIES.values.common_atoms))
    };
    // `use GenServer` adds callbacks that only stop the server, with the unexpected message as the reason.
    let only_refuses = |handler: &Trace| {
        let body = code.program.bodies(&module.module).functions.get(&handler.id);
        let goes_on = |result: &Value| matches!(result.known.tag(), Some("reply" | "noreply"));
        body.is_some_and(|body| !body.atoms.is_disjoint(&LIBRARIES.processes.refusals))
            && !handler.returns.iter().any(goes_on)
            && handler.sites.iter().all(|site| code.analyzed_callee(traces, site).is_none())
    };
    traces.iter().filter(|function| callbacks.contains(&function.id) && !only_refuses(function)).any(
        |handler| {
            let uses_the_message = handler.result.origins.contains(&Origin::Parameter(0));
            keeps_whole(code, traces, handler, 0, MAX_HELPERS)
                || (uses_the_message && matches_no_tag(handler))
        },
    )
}

/// Whether a function returns this parameter as a whole, or hands it to other code.
fn keeps_whole(
    code: &Code<'_>,
    module: &[Trace],
    function: &Trace,
    parameter: u64,
    helpers_left: usize,
) -> bool {
    let is_whole = |value: &Value| value.has_whole_parameter(parameter);
    let returned = function.sites_behind([&function.result], |_| true);
    let keeps = |index: usize, site: &Site, position: u64| match &site.target {
        Target::Local(helper) => {
            helpers_left == 0
                || !site.is_call
                || keeps_whole(code, module, &module[*helper], position, helpers_left - 1)
        }
        Target::Remote(callee) if LIBRARIES.functions.logging.contains(callee) => false,
        _ => code.effect_of(site) != Some(Effect::None) || returned.contains(&index),
    };
    let is_kept_by_site = |(index, site): (usize, &Site)| {
        (0..)
            .zip(&site.arguments)
            .any(|(position, argument)| is_whole(argument) && keeps(index, site, position))
    };
    function.returns.iter().any(is_whole) || function.sites.iter().enumerate().any(is_kept_by_site)
}

//! Tells the clauses of a server's callbacks apart, so that a message counts only for those that match its tag.

use super::code::Code;
use super::inert;
use super::messages::{self, Kind, Message};
use super::processes::{Role, role};
use crate::beam::{Interface, Known, Site, Symbol, Tags, Trace, Value};
use crate::graph::Via;
use crate::libraries::{Effect, LIBRARIES};
use crate::releases::Programs;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// Whether the first argument of this export is a message or the name of an event, and the last one is the state.
pub(super) fn has_clauses(module: &Interface, export: &FunctionId) -> bool {
    LIBRARIES.callbacks.with_clauses.contains(export)
        && !module.mentions("state_functions")
        && match role(module) {
            Some(Role::Server) => LIBRARIES.callbacks.in_servers.contains(export),
            Some(Role::Connection) => true,
            Some(Role::Hosted) | None => false,
        }
}

/// Whether a message can change nothing in the process. Its clauses only compute a reply, and perhaps use a table.
pub(super) fn leave_the_state(code: &Code<'_>, handler: &FunctionId, message: &Message) -> bool {
    let callback = code.traces(&handler.module).iter().find(|function| function.id == *handler);
    let Some((callback, tags)) = callback.zip(message.tags.as_ref()) else { return false };
    // A message without a clause of its own is probably meant for another process, unless it goes to all subscribers.
    let is_meant = message.kind == Kind::Broadcast || tags.is_subset(&tags_of(callback));
    let may_be_intercepted = code.analyzed[handler.module.as_str()].roles.is_live && code.attaches_hooks();
    is_meant && !may_be_intercepted && tags.iter().all(|tag| is_stateless(code, code.programs, callback, tag))
}

fn is_stateless<'a>(code: &Code<'a>, programs: Programs<'a>, callback: &Trace, tag: &str) -> bool {
    let leaves_the_process_alone = |site: &Site| {
        matches!(code.effect_of(site), Some(Effect::Read | Effect::Table))
            || inert::is_pure_site(code, programs, callback, site)
    };
    let is_the_state =
        |known: &Known| matches!(known, Known::Parameter(number) if number + 1 == callback.id.arity);
    let keeps_the_state = |result: &Value| match (&result.known, result.known.tag()) {
        (Known::Tuple(elements), Some("reply")) => {
            matches!(&elements[..], [_, _, last] if is_the_state(last))
        }
        (Known::Tuple(elements), Some("noreply")) => matches!(&elements[..], [_, last] if is_the_state(last)),
        _ => false,
    };
    // Elixir compiles each `state.key` to a branch that fails. An `exit` or a `throw` is different, because it hands a value on.
    let fails = |result: &Value| {
        let mut calls = callback.sites.iter().filter(|site| site.fingerprint == result.fingerprint);
        calls.find_map(Site::remote).is_some_and(|callee| callee.module == "erlang" && callee.name == "error")
    };
    let symbol = code.symbol(&callback.id);
    let mut returns = callback.returns.iter().zip(&callback.tags_of_returns);
    !programs.from.calls_of(symbol).waits(symbol)
        && callback.sites.iter().filter(|site| site.tags.allow(tag)).all(leaves_the_process_alone)
        && returns.all(|(result, tags)| !tags.allow(tag) || keeps_the_state(result) || fails(result))
}

/// Whether the two releases differ only in those clauses of a callback that change nothing in the process, and that match
/// none of the tags in `asked`.
pub(super) fn differ_only_in_replies<'a>(
    code: &Code<'a>,
    handler: &FunctionId,
    asked: &BTreeSet<String>,
    is_source: impl Fn(&[Trace], &Site) -> bool,
) -> bool {
    let rest = |programs: Programs<'a>| {
        let module = programs.traces(&handler.module);
        let callback = module.iter().find(|function| function.id == *handler)?;
        let mut stateful = tags_of(callback);
        stateful.retain(|tag| {
            !is_stateless(code, programs, callback, tag) || has_unknown_clients(code, handler, tag)
        });
        let counts = |tags: &Tags| stateful.iter().chain(asked).any(|tag| tags.allow(tag));
        let sites = callback.sites.iter().filter(|site| counts(&site.tags));
        if sites.clone().any(|site| is_source(module, site)) {
            return None;
        }
        let returns = callback.returns.iter().zip(&callback.exits).zip(&callback.tags_of_returns);
        let returns =
            returns.filter(|(_, tags)| counts(tags)).map(|((value, exit), _)| (value.fingerprint, exit));
        let all = sites.map(|site| (site.fingerprint, &site.condition)).chain(returns);
        Some(Vec::from_iter(all.map(|(fingerprint, condition)| (fingerprint, condition.fingerprint))))
    };
    let symbol = code.symbol(handler);
    // The time limit of a `receive` is in no site, and a file's readers are not edited at all.
    let is_opaque = code.file_readers.contains(handler)
        || code.programs.both().iter().any(|program| program.calls_of(symbol).waits(symbol));
    let own = rest(code.programs).filter(|_| !is_opaque);
    own.is_some() && own == rest(code.programs.reversed())
}

/// Whether the reply to a call with this tag may go to code that the graph does not connect with the server, such as a function
/// that only has its pid. The server then has to count for whatever keeps that reply.
fn has_unknown_clients(code: &Code<'_>, handler: &FunctionId, tag: &str) -> bool {
    if !LIBRARIES.callbacks.for_calls.contains(handler) {
        return false;
    }
    let callback = code.symbol(handler);
    let edges = code.graph.edges_to(callback);
    let is_client =
        |function: Symbol| edges.iter().any(|edge| edge.via == Via::Message && edge.caller == function);
    let is_known = |user: Symbol| {
        let module = code.program.module_of(user).unwrap_or_default();
        let is_foreign =
            !code.is_analyzed(module) || (code.is_library(module) && !code.is_library(&handler.module));
        let uses_a_helper =
            module == handler.module && code.program.calls_of(user).callees_of(user).any(is_client);
        user == callback || is_foreign || is_client(user) || uses_a_helper
    };
    tag == Tags::NONE || !code.graph.users_of(tag).into_iter().all(is_known)
}

/// Every tag that a callback tells apart, and one for all other messages.
fn tags_of(callback: &Trace) -> BTreeSet<String> {
    let all = callback.sites.iter().map(|site| &site.tags).chain(&callback.tags_of_returns);
    all.filter_map(Tags::listed).flatten().cloned().chain([Tags::NONE.to_owned()]).collect()
}

/// The tags of a callback that the app's own code does not send. OTP or a library makes those messages, such as the result of
/// a task, from whatever the process has given it.
pub(super) fn foreign_tags(code: &Code<'_>, handler: &FunctionId) -> BTreeSet<String> {
    let callback = code.traces(&handler.module).iter().find(|function| function.id == *handler);
    let is_sent = |tag: &str| {
        let mut senders = code.graph.modules_with_name(tag).into_iter();
        !LIBRARIES.processes.tags_of_otp.contains(tag)
            && senders.any(|name| (name == handler.module || code.is_own(name)) && sends(code, name, tag))
    };
    callback.into_iter().flat_map(tags_of).filter(|tag| !is_sent(tag)).collect()
}

fn sends(code: &Code<'_>, name: &str, tag: &str) -> bool {
    let module = code.traces(name);
    let has_it = |function: &Trace, site: &Site| {
        messages::tags(code, module, function, site).is_some_and(|tags| tags.contains(tag))
    };
    module.iter().any(|function| function.sites.iter().any(|site| has_it(function, site)))
}

//! Finds the tags of the messages that a call may send.

use super::code::Code;
use crate::beam::{Known, Site, Target, Trace};
use crate::libraries::{Effect, FunctionSet, LIBRARIES};
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// A tag is looked for in this many nested callers.
const MAX_CALLERS: usize = 3;

/// A tainted message.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) kind: Kind,
    /// `None` if it may be anything.
    pub(super) tags: Option<BTreeSet<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Call,
    Cast,
    Broadcast,
    Plain,
}

impl Kind {
    pub(super) fn sent_with(function: &FunctionId) -> Self {
        match function.name.as_str() {
            "call" => Self::Call,
            "cast" => Self::Cast,
            _ => Self::Plain,
        }
    }

    /// The callbacks that may get such a message.
    pub(super) fn callbacks(self) -> &'static FunctionSet {
        match self {
            Self::Call => &LIBRARIES.callbacks.for_calls,
            Self::Cast => &LIBRARIES.callbacks.for_casts,
            Self::Broadcast | Self::Plain => &LIBRARIES.callbacks.for_messages,
        }
    }
}

/// The tags of what a site sends or broadcasts. `None` if they are unknown.
pub(super) fn tags(
    code: &Code<'_>,
    module: &[Trace],
    function: &Trace,
    site: &Site,
) -> Option<BTreeSet<String>> {
    let callee = site.remote().filter(|_| site.is_call)?;
    let position = match code.effect_of(site)? {
        Effect::Send => 1,
        // This wraps the message in a tuple of its own.
        Effect::Timer if callee.name == "start_timer" => return None,
        Effect::Timer => site.arguments.len().min(3) - 1,
        Effect::Broadcast if LIBRARIES.phoenix.broadcasts_last_argument.contains(callee) => {
            site.arguments.len() - 1
        }
        _ => return None,
    };
    of_value(code, module, function, &site.arguments.get(position)?.known, MAX_CALLERS)
}

/// The tags of all that a function sends to other processes. `None` if one is unknown.
pub(super) fn tags_of_client(code: &Code<'_>, client: &FunctionId) -> Option<BTreeSet<String>> {
    let module = code.traces(&client.module);
    let mut all = BTreeSet::new();
    for part in &module.iter().find(|function| function.id == *client)?.parts {
        let function = &module[*part];
        for site in &function.sites {
            if site.remote().is_some_and(|callee| LIBRARIES.processes.addressing.contains(callee)) {
                all.extend(tags(code, module, function, site)?);
            }
        }
    }
    (!all.is_empty()).then_some(all)
}

/// A private helper, such as `broadcast(message)`, sends what its callers pass to it.
fn of_value(
    code: &Code<'_>,
    module: &[Trace],
    function: &Trace,
    value: &Known,
    callers_left: usize,
) -> Option<BTreeSet<String>> {
    if let Some(tag) = value.tag() {
        return Some([tag.to_owned()].into());
    }
    let (parameter, is_element) = match value {
        Known::Parameter(number) => (*number, false),
        Known::Tuple(elements) if let Some(Known::Parameter(number)) = elements.first() => (*number, true),
        _ => return None,
    };
    let FunctionId { module: name, name: helper, arity } = &function.id;
    if callers_left == 0 || function.id.is_generated() || code.analyzed_module(name)?.exports(helper, *arity)
    {
        return None;
    }
    let is_the_helper =
        |site: &&Site| matches!(site.target, Target::Local(callee) if module[callee].id == function.id);
    let mut tags = BTreeSet::new();
    for caller in module {
        for call in caller.sites.iter().filter(is_the_helper) {
            let argument = &call.arguments.get(parameter as usize).filter(|_| call.is_call)?.known;
            let argument = if is_element { &Known::Tuple([argument.clone()].into()) } else { argument };
            tags.extend(of_value(code, module, caller, argument, callers_left - 1)?);
        }
    }
    Some(tags)
}

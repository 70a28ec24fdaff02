//! The walk up the call graph, and the part of the graph that it has passed.

use crate::beam::Symbol;
use crate::reachable::reachable;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use std::iter::successors;

/// Some functions at which a walk has started, usually the changed ones, and the functions that lead to them.
#[derive(Default)]
pub(crate) struct Ancestors {
    /// All functions, in the order in which they were found.
    order: Vec<Symbol>,
    nodes: FxHashMap<Symbol, Node>,
    /// The number of functions in `order` whose callers were added.
    visited: usize,
}

struct Node {
    is_start: bool,
    /// The functions through which this one was found. The first is on a shortest way to a start.
    callees: SmallVec<[Symbol; 2]>,
}

impl Ancestors {
    pub(crate) fn starting_at(starts: impl IntoIterator<Item = Symbol>) -> Self {
        let mut ancestors = Self::default();
        for start in starts {
            ancestors.node(start).is_start = true;
        }
        ancestors
    }

    /// Visits each function once, nearest first. `add_callers` calls [`Self::add`] for the callers that the walk should
    /// follow. A finished walk can be resumed after more functions were added.
    pub(crate) fn walk(&mut self, mut add_callers: impl FnMut(&mut Self, Symbol)) {
        while let Some(&function) = self.order.get(self.visited) {
            self.visited += 1;
            add_callers(self, function);
        }
    }

    pub(crate) fn add(&mut self, caller: Symbol, callee: Symbol) {
        self.node(caller).callees.push(callee);
    }

    fn node(&mut self, function: Symbol) -> &mut Node {
        self.nodes.entry(function).or_insert_with(|| {
            self.order.push(function);
            Node { is_start: false, callees: SmallVec::new() }
        })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.visited == self.order.len()
    }

    pub(crate) fn contains(&self, function: Symbol) -> bool {
        self.nodes.contains_key(&function)
    }

    pub(crate) fn is_start(&self, function: Symbol) -> bool {
        self.nodes.get(&function).is_some_and(|node| node.is_start)
    }

    /// All functions, nearest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Symbol> {
        self.order.iter().copied()
    }

    pub(crate) fn starts(&self) -> impl Iterator<Item = Symbol> {
        self.iter().take_while(|function| self.is_start(*function))
    }

    /// The callees of a function that lead to a start. The first is on a shortest way.
    pub(crate) fn callees(&self, function: Symbol) -> impl Iterator<Item = Symbol> {
        self.nodes.get(&function).into_iter().flat_map(|node| node.callees.iter().copied())
    }

    /// These functions, and all on their ways to a start.
    pub(crate) fn below(&self, functions: impl IntoIterator<Item = Symbol>) -> BTreeSet<Symbol> {
        reachable(functions, |function| self.callees(function))
    }

    /// A shortest way from a function down to the nearest start.
    pub(crate) fn path_to_nearest_start(&self, function: Symbol) -> impl Iterator<Item = Symbol> {
        successors(
            Some(function),
            |&caller| if self.is_start(caller) { None } else { self.callees(caller).next() },
        )
    }

    /// A shortest way from a function down to each start that it reaches, in the order of the starts.
    pub(crate) fn paths_to_starts(&self, top: Symbol) -> Vec<Vec<Symbol>> {
        let mut caller_of = FxHashMap::from_iter([(top, None)]);
        let mut pending = VecDeque::from([top]);
        while let Some(caller) = pending.pop_front() {
            for callee in self.callees(caller) {
                caller_of.entry(callee).or_insert_with(|| {
                    pending.push_back(callee);
                    Some(caller)
                });
            }
        }
        let path_to = |start| {
            let mut path = Vec::from_iter(successors(Some(start), |function| caller_of[function]));
            path.reverse();
            path
        };
        self.starts().filter(|start| caller_of.contains_key(start)).map(path_to).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::Symbols;

    #[test]
    fn a_walk_ends_in_a_cycle_and_finds_the_shortest_paths() {
        let mut symbols = Symbols::default();
        let [rate, fee, total, checkout] =
            ["rate", "fee", "total", "checkout"].map(|name| symbols.symbol("shop", name, 0));
        let calls = [(fee, rate), (total, fee), (checkout, total), (checkout, rate), (total, checkout)];
        let mut ancestors = Ancestors::starting_at([rate, fee]);
        ancestors.walk(|ancestors, function| {
            for (caller, callee) in calls.into_iter().filter(|(_, callee)| *callee == function) {
                ancestors.add(caller, callee);
            }
        });
        assert_eq!(Vec::from_iter(ancestors.iter()), [rate, fee, checkout, total]);
        assert_eq!(Vec::from_iter(ancestors.path_to_nearest_start(total)), [total, fee]);
        assert_eq!(ancestors.paths_to_starts(checkout), [vec![checkout, rate], vec![checkout, total, fee]]);
    }
}

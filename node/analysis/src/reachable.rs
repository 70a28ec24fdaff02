//! Searches any directed graph.

use std::collections::BTreeSet;

/// The nodes in `from`, and all that `next` leads to from them, directly or not.
pub(crate) fn reachable<Node: Copy + Ord, Next: IntoIterator<Item = Node>>(
    from: impl IntoIterator<Item = Node>,
    next: impl Fn(Node) -> Next,
) -> BTreeSet<Node> {
    let mut found = BTreeSet::new();
    let mut pending = Vec::from_iter(from);
    while let Some(node) = pending.pop() {
        if found.insert(node) {
            pending.extend(next(node));
        }
    }
    found
}

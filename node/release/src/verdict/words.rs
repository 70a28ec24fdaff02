//! Numbers and lists in a verdict's line.

/// The number of reasons, or of things that were not inspected, that fit in one line.
const MAX_LISTED: usize = 3;

/// `1 process` or `3 processes`.
#[must_use]
pub fn count(number: u64, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

/// Joins the first few of these, and counts the others.
pub fn first_few<'t>(all: impl IntoIterator<Item = &'t String>, separator: &str) -> String {
    let mut parts = Vec::from_iter(all.into_iter().cloned());
    if parts.len() > MAX_LISTED {
        let others = parts.split_off(MAX_LISTED);
        parts.push(format!("and {} more", others.len()));
    }
    parts.join(separator)
}

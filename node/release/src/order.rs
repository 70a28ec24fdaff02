//! Natural version ordering: 1.0.10 sorts after 1.0.9, and a release candidate sorts before its release.

use std::cmp::Ordering;

/// Part of a version. The end of a version sorts after a pre-release suffix (`1.0-rc1`) and before any other suffix.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Piece<'t> {
    Candidate(&'t str),
    End,
    Text(&'t str),
    /// Without leading zeros, so the longer number is greater.
    Number(usize, &'t str),
}

fn pieces(version: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut rest = version;
    while let Some(first) = rest.chars().next() {
        let is_number = first.is_ascii_digit();
        let end = rest.find(|c: char| c.is_ascii_digit() != is_number).unwrap_or(rest.len());
        let (piece, after) = rest.split_at(end);
        let digits = piece.trim_start_matches('0');
        pieces.push(match first {
            _ if is_number => Piece::Number(digits.len(), digits),
            '-' => Piece::Candidate(piece),
            _ => Piece::Text(piece),
        });
        rest = after;
    }
    pieces.push(Piece::End);
    pieces
}

#[must_use]
pub fn compare(one: &str, other: &str) -> Ordering {
    pieces(one).cmp(&pieces(other)).then_with(|| one.cmp(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sort_by_value_and_release_candidates_come_first() {
        let ordered = ["0.9", "1.0-rc2", "1.0-rc10", "1.0", "1.0.2", "1.0.10", "1.0.10+build", "1.1"];
        let mut versions = ordered;
        versions.reverse();
        versions.sort_by(|one, other| compare(one, other));
        assert_eq!(versions, ordered);
        assert_eq!(compare("1.01", "1.1"), Ordering::Less, "they are not the same");
    }
}

//! Selects the lines of a log that match, and those around them, from one part after another.

use regex::Regex;
use std::collections::VecDeque;

const MAX_AROUND: u32 = 100;

/// Marks the lines that were left out between two excerpts.
const SEPARATOR: &str = "--\n";

#[derive(Clone)]
pub(super) struct Excerpts {
    pattern: Regex,
    around: usize,
    /// The newest lines that were not selected.
    before: VecDeque<String>,
    /// The number of lines since the last match.
    since_match: Option<usize>,
}

impl Excerpts {
    pub(super) fn new(pattern: Regex, around: u32) -> Self {
        Self { pattern, around: around.min(MAX_AROUND) as usize, before: VecDeque::new(), since_match: None }
    }

    pub(super) fn select(&mut self, part: &str) -> String {
        let mut selected = String::new();
        for line in part.lines() {
            if self.pattern.is_match(line) {
                if self.since_match.is_some_and(|lines| lines > 2 * self.around) {
                    selected += SEPARATOR;
                }
                selected.extend(self.before.drain(..));
                self.since_match = Some(0);
            } else if let Some(lines) = &mut self.since_match {
                *lines += 1;
            }
            if self.since_match.is_some_and(|lines| lines <= self.around) {
                selected.extend([line, "\n"]);
            } else {
                self.before.push_back(format!("{line}\n"));
            }
            if self.before.len() > self.around {
                self.before.pop_front();
            }
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_excerpts_are_the_same_wherever_a_part_ends() {
        let log = "a\nb\nX\nc\nd\nX\ne\nf\ng\nX\nh\ni\n";
        let unread = Excerpts::new(Regex::new("X").unwrap(), 1);
        for end in (0..log.len()).step_by(2) {
            let mut excerpts = unread.clone();
            let selected = excerpts.select(&log[..end]) + &excerpts.select(&log[end..]);
            assert_eq!(selected.replace('\n', " "), "b X c d X e -- g X h ");
        }
    }
}

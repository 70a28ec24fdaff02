//! Finds the places where a PromQL query reads samples. It does not validate the query, which is the server's job.

use std::ops::Range;
use std::time::Duration;

/// These may precede a list of labels.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
/// The last five are those of VictoriaMetrics.
const KEYWORDS: [&str; 12] = [
    "and",
    "or",
    "unless",
    "atan2",
    "bool",
    "inf",
    "nan",
    "default",
    "if",
    "ifnot",
    "limit",
    "keep_metric_names",
];
/// A subquery's default step is the server's `evaluation_interval`, and this is the default of that.
const DEFAULT_STEP: Duration = Duration::from_secs(60);

/// Bytes of the query.
pub(super) type Span = Range<usize>;

#[derive(Debug)]
pub(super) enum Kind {
    /// An instant selector, and its own `offset`.
    Instant {
        series: Span,
        modifiers: Span,
    },
    Range {
        series: Span,
        length: Duration,
    },
    Subquery {
        length: Duration,
        step: Duration,
    },
}

/// A selector or a subquery.
#[derive(Debug)]
pub(super) struct Selector<'q> {
    pub(super) kind: Kind,
    /// All of an instant selector, or else the length in the brackets.
    pub(super) span: Span,
    /// The function that it is an argument of, and the whole call.
    pub(super) function: &'q str,
    pub(super) call: Span,
    /// Includes the offsets of the subqueries around it. `None` with `@`, or if it is not a plain duration.
    /// A subquery has the least offset of what it contains.
    pub(super) offset: Option<Duration>,
    /// The number of subqueries around it.
    pub(super) depth: u32,
}

#[derive(Debug, Default)]
pub(super) struct Selectors<'q> {
    pub(super) all: Vec<Selector<'q>>,
    /// The end of each `group_left` or `group_right` without labels. A parenthesis there would begin a list of labels.
    pub(super) bare_groupings: Vec<usize>,
}

impl<'q> Selectors<'q> {
    /// `None` if the brackets do not match, or if the syntax is unknown.
    pub(super) fn of(query: &'q str) -> Option<Self> {
        let (mut tokens, mut found) = (Tokens { query, end: 0 }, Self::default());
        // For each open parenthesis: its function, where that begins, and the number of selectors before it.
        let mut open = Vec::new();
        // The first selector of the operand that a subquery would apply to.
        let mut operand = 0;
        let mut function = None;
        while let Some(span) = tokens.take() {
            let (word, next) = (&query[span.clone()], tokens.peek());
            let is_name = word.starts_with(|c: char| c.is_alphabetic() || c == '_' || c == ':');
            if word == "(" {
                let (name, start) = function.take().unwrap_or(("", span.start));
                open.push((name, start, found.all.len()));
            } else if word == ")" {
                let (name, start, first) = open.pop()?;
                operand = first;
                for selector in found.all[first..].iter_mut().filter(|one| one.call.is_empty()) {
                    if !name.is_empty() {
                        (selector.function, selector.call) = (name, start..span.end);
                    }
                }
            } else if word == "[" {
                let (span, length, step) = tokens.brackets(span.end)?;
                let offset = tokens.modifiers();
                for inner in &mut found.all[operand..] {
                    inner.offset = inner.offset.zip(offset).map(|(own, outer)| own.saturating_add(outer));
                    inner.depth += 1;
                }
                let offset = found.all[operand..].iter().filter_map(|inner| inner.offset).min();
                found.add(Kind::Subquery { length, step: step? }, span, offset);
            } else if is_any(word, &GROUPINGS) {
                if next == "(" {
                    tokens.skip_past(")")?;
                } else if is_any(word, &["group_left", "group_right"]) {
                    found.bare_groupings.push(span.end);
                }
            } else if is_any(word, &["with"]) && next == "(" {
                // In a template of VictoriaMetrics, a name need not be a metric.
                return None;
            } else if is_any(word, &["default", "if", "ifnot", "limit"]) && is_any(next, &["{", "["]) {
                // This is a keyword to VictoriaMetrics, but a metric to Prometheus.
                return None;
            } else if is_any(word, &KEYWORDS) {
                function = None;
            } else if is_name && (next == "(" || is_any(next, &["by", "without"])) {
                function = Some((word, span.start));
            } else if is_name || word == "{" {
                operand = found.all.len();
                if word == "{" || next == "{" {
                    tokens.skip_past("}")?;
                }
                found.add_series(span.start..tokens.end, &mut tokens)?;
            }
        }
        open.is_empty().then_some(found)
    }

    fn add_series(&mut self, series: Span, tokens: &mut Tokens<'_>) -> Option<()> {
        let mut ahead = *tokens;
        if ahead.peek() == "[" {
            let bracket = ahead.take()?;
            if let (span, length, None) = ahead.brackets(bracket.end)? {
                *tokens = ahead;
                self.add(Kind::Range { series, length }, span, tokens.modifiers());
                return Some(());
            }
        }
        let offset = tokens.modifiers();
        let (span, modifiers) = (series.start..tokens.end, series.end..tokens.end);
        self.add(Kind::Instant { series, modifiers }, span, offset);
        Some(())
    }

    fn add(&mut self, kind: Kind, span: Span, offset: Option<Duration>) {
        self.all.push(Selector { kind, span, function: "", call: 0..0, offset, depth: 0 });
    }
}

fn is_any(word: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

#[derive(Clone, Copy)]
struct Tokens<'q> {
    query: &'q str,
    /// The end of the last token.
    end: usize,
}

impl<'q> Tokens<'q> {
    /// The next word, number, string or other character. Comments are skipped.
    fn take(&mut self) -> Option<Span> {
        let mut rest = self.query[self.end..].trim_start();
        while rest.starts_with('#') {
            rest = rest.split_once('\n')?.1.trim_start();
        }
        let is_word = |c: char| c.is_alphanumeric() || "_:.".contains(c);
        let length = match rest.chars().next()? {
            quote @ ('"' | '\'' | '`') => {
                let mut is_escaped = false;
                let closes = |c: char| {
                    let is_last = c == quote && !is_escaped;
                    is_escaped = c == '\\' && quote != '`' && !is_escaped;
                    is_last
                };
                rest[1..].find(closes).map_or(rest.len(), |at| at + 2)
            }
            first if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            other => other.len_utf8(),
        };
        let start = self.query.len() - rest.len();
        self.end = start + length;
        Some(start..self.end)
    }

    /// Empty at the end of the query.
    fn word(&mut self) -> &'q str {
        let query = self.query;
        self.take().map_or("", |span| &query[span])
    }

    fn peek(mut self) -> &'q str {
        self.word()
    }

    fn skip_past(&mut self, closing: &str) -> Option<()> {
        while &self.query[self.take()?] != closing {}
        Some(())
    }

    /// Reads from `start` to the closing bracket. Returns where the length is, the length, and the step of a subquery.
    fn brackets(&mut self, start: usize) -> Option<(Span, Duration, Option<Duration>)> {
        self.skip_past("]")?;
        let inside = &self.query[start..self.end - 1];
        let (length, step) = match inside.split_once(':') {
            Some((length, step)) => (length, Some(duration(step).unwrap_or(DEFAULT_STEP))),
            None => (inside, None),
        };
        Some((start..start + length.len(), duration(length)?, step))
    }

    /// Reads any `offset` and `@`, and returns the offset as in [`Selector`].
    fn modifiers(&mut self) -> Option<Duration> {
        let mut offset = Some(Duration::ZERO);
        while is_any(self.peek(), &["offset", "@"]) {
            let (modifier, value) = (self.word(), self.word());
            offset = if modifier != "@" { offset.and(duration(value)) } else { None };
            if value == "-" || value == "+" {
                self.take();
            } else if value == "(" || self.peek() == "(" {
                self.skip_past(")")?;
            }
        }
        offset
    }
}

/// Parses `1h30m`, or a number of seconds.
fn duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 8] = [
        ("ms", 0.001),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3600.0),
        ("d", 86_400.0),
        ("w", 604_800.0),
        ("y", 31_536_000.0),
        ("", 1.0),
    ];
    let (mut rest, mut seconds) = (text.trim(), 0.0);
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        let (unit, factor) = UNITS.into_iter().find(|(unit, _)| tail.starts_with(unit))?;
        seconds += number.parse::<f64>().ok()? * factor;
        rest = &tail[unit.len()..];
        if rest.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
    }
}

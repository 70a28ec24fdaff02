//! Decodes the forms in which programs print text: backslash escapes, percent-encoding and Erlang's integer lists. Each
//! decoded character keeps the range of bytes that it came from.

use std::ops::Range;

/// Code points, or bytes where the text encodes those.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Decoded {
    pub(super) units: Vec<u32>,
    sources: Vec<Range<usize>>,
}

/// Decodes the start of its input. Returns the decoded unit and the number of units consumed.
type Decoder = fn(&[u32]) -> Option<(u32, usize)>;

/// The original text, and each distinct decoding of it.
pub(super) fn readings(text: &str) -> Vec<Decoded> {
    let (units, sources) = text.char_indices().map(|(at, c)| (u32::from(c), at..at + c.len_utf8())).unzip();
    let plain = Decoded { units, sources };
    let unescaped = plain.decode(escape);
    // A crash report may escape text that was already escaped.
    let others = [unescaped.decode(escape), plain.decode(percent), plain.decode(number), unescaped];
    let mut readings = vec![plain];
    for other in others {
        if !readings.contains(&other) {
            readings.push(other);
        }
    }
    readings
}

impl Decoded {
    /// The bytes of the text that these units came from.
    pub(super) fn source(&self, units: Range<usize>) -> Range<usize> {
        self.sources[units.start].start..self.sources[units.end - 1].end
    }

    fn decode(&self, decoder: Decoder) -> Self {
        let (mut decoded, mut at) = (Self::default(), 0);
        while let Some(plain) = self.units.get(at) {
            let (unit, used) = decoder(&self.units[at..]).unwrap_or((*plain, 1));
            decoded.units.push(unit);
            decoded.sources.push(self.source(at..at + used));
            at += used;
        }
        decoded
    }
}

fn char_at(units: &[u32], at: usize) -> Option<char> {
    char::from_u32(*units.get(at)?)
}

/// The value of at most `most` leading digits, and their count.
fn digits(units: &[u32], radix: u32, most: usize) -> Option<(u32, usize)> {
    let digits = units.iter().take(most).map_while(|unit| char::from_u32(*unit)?.to_digit(radix));
    Some(digits.fold((0, 0), |(value, count), digit| (value * radix + digit, count + 1)))
        .filter(|(_, count)| *count > 0)
}

/// The escapes of Erlang, Elixir and JSON.
fn escape(units: &[u32]) -> Option<(u32, usize)> {
    char_at(units, 0).filter(|first| *first == '\\')?;
    let code = |skip: usize, radix, most, closing: usize| {
        let (value, count) = digits(&units[skip..], radix, most)?;
        Some((value, (skip + count + closing).min(units.len())))
    };
    let plain = match char_at(units, 1)? {
        'x' | 'u' if char_at(units, 2) == Some('{') => return code(3, 16, 6, 1),
        'x' => return code(2, 16, 2, 0),
        'u' => return code(2, 16, 4, 0),
        '0'..='7' => return code(1, 8, 3, 0),
        'a' => '\x07',
        'b' => '\x08',
        'd' => '\x7f',
        'e' => '\x1b',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        's' => ' ',
        't' => '\t',
        'v' => '\x0b',
        other => other,
    };
    Some((plain.into(), 2))
}

fn percent(units: &[u32]) -> Option<(u32, usize)> {
    char_at(units, 0).filter(|first| *first == '%')?;
    digits(&units[1..], 16, 2).filter(|(_, count)| *count == 2).map(|(byte, _)| (byte, 3))
}

/// One element of `[112,228,8364]`, `<<112, 195>>` or `<<0x70, 0xC3>>`, with the separator after it.
fn number(units: &[u32]) -> Option<(u32, usize)> {
    let hex = ["0x", "16#"]
        .into_iter()
        .find(|prefix| prefix.chars().enumerate().all(|(at, c)| char_at(units, at) == Some(c)));
    let (prefix, radix) = hex.map_or((0, 10), |prefix| (prefix.len(), 16));
    let (value, count) = digits(&units[prefix..], radix, 7)?;
    let count = prefix + count;
    if char_at(units, count) != Some(',') {
        return Some((value, count));
    }
    let spaces = (count + 1..).take_while(|at| char_at(units, *at).is_some_and(char::is_whitespace)).count();
    Some((value, count + 1 + spaces))
}

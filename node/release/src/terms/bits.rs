//! Builds the binary of a `<<...>>` expression from its segments, as Erlang's own evaluator does.

use super::term::Term;
use num_bigint::BigInt;

/// The limit for all binaries of a file together, in bits. A short input can request any size.
pub(super) const MAX_BITS: usize = 16 << 23;

/// How a segment is encoded, as given by the specifiers after its value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentLayout {
    pub(super) size: Option<usize>,
    pub(super) unit: Option<usize>,
    pub(super) kind: SegmentKind,
    pub(super) is_little: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SegmentKind {
    #[default]
    Integer,
    Float,
    Utf8,
    Utf16,
    Utf32,
    Binary,
}

impl SegmentLayout {
    /// Applies one word of a type list such as `little-signed-unit:8`. The caller reads the number of `unit`.
    pub(super) fn word(&mut self, word: &str) -> Option<()> {
        match word {
            "integer" => self.kind = SegmentKind::Integer,
            "float" => self.kind = SegmentKind::Float,
            "utf8" => self.kind = SegmentKind::Utf8,
            "utf16" => self.kind = SegmentKind::Utf16,
            "utf32" => self.kind = SegmentKind::Utf32,
            "binary" | "bytes" => self.kind = SegmentKind::Binary,
            "big" => self.is_little = false,
            "little" => self.is_little = true,
            // Both are encoded the same way.
            "signed" | "unsigned" => {}
            _ => return None,
        }
        Some(())
    }

    fn bits(&self, usual: usize) -> Option<usize> {
        let bits = match self.size {
            Some(size) => size.checked_mul(self.unit.unwrap_or(1))?,
            None => usual,
        };
        (bits <= MAX_BITS).then_some(bits)
    }
}

/// A binary under construction.
#[derive(Debug, Default)]
pub(super) struct Bits {
    /// In bits.
    limit: usize,
    bytes: Vec<u8>,
    /// Unused bits of the last byte.
    free: u8,
}

impl Bits {
    /// Lets the binary grow by this many bits.
    pub(super) const fn allow(&mut self, bits: usize) {
        self.limit = self.count() + bits;
    }

    pub(super) const fn count(&self) -> usize {
        self.bytes.len() * 8
    }

    /// Appends a segment. Returns `None` if Erlang could not encode the value this way, or if the binary gets
    /// too long.
    pub(super) fn push(&mut self, value: &Term, layout: SegmentLayout) -> Option<()> {
        match (layout.kind, value) {
            (SegmentKind::Integer, Term::Integer(value)) => self.integer(&BigInt::from(*value), layout),
            (SegmentKind::Integer, Term::BigInteger(value)) => self.integer(value, layout),
            (SegmentKind::Float, Term::Float(value)) => self.float(*value, layout),
            #[expect(clippy::cast_precision_loss, reason = "matches Erlang's own conversion")]
            (SegmentKind::Float, Term::Integer(value)) => self.float(*value as f64, layout),
            (SegmentKind::Utf8 | SegmentKind::Utf16 | SegmentKind::Utf32, Term::Integer(code))
                if layout.size.is_none() =>
            {
                self.character(char::from_u32(u32::try_from(*code).ok()?)?, layout)
            }
            (SegmentKind::Binary, Term::Binary(bytes)) if layout.size.is_none() => {
                (self.count() + bytes.len() * 8 <= self.limit).then_some(())?;
                bytes.iter().for_each(|byte| self.low_bits(*byte, 8));
                Some(())
            }
            _ => None,
        }
    }

    fn character(&mut self, character: char, layout: SegmentLayout) -> Option<()> {
        let parts: Vec<(u32, usize)> = match layout.kind {
            SegmentKind::Utf8 => {
                character.encode_utf8(&mut [0; 4]).bytes().map(|byte| (byte.into(), 8)).collect()
            }
            SegmentKind::Utf16 => {
                character.encode_utf16(&mut [0; 2]).iter().map(|unit| ((*unit).into(), 16)).collect()
            }
            SegmentKind::Integer | SegmentKind::Float | SegmentKind::Binary | SegmentKind::Utf32 => {
                vec![(character.into(), 32)]
            }
        };
        parts.into_iter().try_for_each(|(value, bits)| {
            self.integer(&BigInt::from(value), SegmentLayout { size: Some(bits), unit: None, ..layout })
        })
    }

    fn float(&mut self, value: f64, layout: SegmentLayout) -> Option<()> {
        let bits = match layout.bits(64)? {
            64 => BigInt::from(value.to_bits()),
            #[expect(clippy::cast_possible_truncation, reason = "the segment specifies 32 bits")]
            32 => BigInt::from((value as f32).to_bits()),
            _ => return None,
        };
        self.integer(&bits, SegmentLayout { size: Some(layout.bits(64)?), unit: None, ..layout })
    }

    fn integer(&mut self, value: &BigInt, layout: SegmentLayout) -> Option<()> {
        let size = layout.bits(8)?;
        if self.count() + size > self.limit {
            return None;
        }
        // Two's complement, lowest byte first, truncated to the requested size.
        let mut bytes = value.to_signed_bytes_le();
        bytes.resize(
            size.div_ceil(8).max(bytes.len()),
            if value.sign() == num_bigint::Sign::Minus { 0xff } else { 0 },
        );
        bytes.truncate(size.div_ceil(8));
        let part = u8::try_from(size % 8).ok()?;
        if part == 0 && self.free == 0 {
            if !layout.is_little {
                bytes.reverse();
            }
            self.bytes.append(&mut bytes);
            return Some(());
        }
        let width = |index: usize| if part != 0 && index == size / 8 { part } else { 8 };
        let mut write = |index: usize| self.low_bits(bytes[index], width(index));
        if layout.is_little {
            (0..bytes.len()).for_each(&mut write)
        } else {
            (0..bytes.len()).rev().for_each(&mut write)
        }
        Some(())
    }

    /// Appends the lowest `width` bits of a byte, most significant first.
    fn low_bits(&mut self, byte: u8, width: u8) {
        let [into_last, rest] = (u16::from(byte << (8 - width)) << self.free).to_be_bytes();
        if let Some(last) = self.bytes.last_mut() {
            *last |= into_last;
        }
        if width > self.free {
            self.bytes.push(rest);
        }
        self.free = (self.free + 8 - width) % 8;
    }

    pub(super) fn into_term(self) -> Term {
        match self.free {
            0 => Term::Binary(self.bytes),
            free => Term::Bits { bytes: self.bytes, free },
        }
    }
}

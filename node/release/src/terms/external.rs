//! Erlang's external term format, used in compiled modules and on the link to a VM. The input is untrusted: lengths
//! are checked, and depth and size are limited.

use super::term::{MAX_ATOM, Term};
use flate2::read::ZlibDecoder;
use num_bigint::{BigInt, Sign};
use std::io::Read as _;

const VERSION: u8 = 131;
const COMPRESSED: u8 = 80;
/// The tag of `fun M:F/A`.
pub const FUN: u8 = 113;

/// The size limit for a decompressed term, in bytes. The abstract code of OTP's largest modules is about this size.
const MAX_UNPACKED: u64 = 4 << 20;

/// Abstract code is nested a few dozen levels deep.
const MAX_DEPTH: u32 = 400;

/// A decoded term takes about 50 bytes but can be encoded in one, so this limits memory to 50 MB. It is enough for
/// the digests of about 100,000 modules.
const MAX_TERMS: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum ExternalError {
    #[error("not in the external term format")]
    NotATerm,
    #[error("the term cannot be decompressed, or expands to more than {MAX_UNPACKED} bytes")]
    Packed,
    #[error("nested deeper than {MAX_DEPTH} levels")]
    TooDeep,
    #[error("more than {MAX_TERMS} terms")]
    TooMany,
    #[error("the term is truncated")]
    CutOff,
    /// A process, port, reference or closure. These cannot appear in a text file either.
    #[error("unsupported term tag {0}")]
    Foreign(u8),
    #[error("invalid atom, number or function")]
    Damaged,
    #[error("trailing bytes after the term")]
    Trailing,
}

/// Decodes the single term in `content`.
pub fn decode(content: &[u8]) -> Result<Term, ExternalError> {
    match content.split_first().ok_or(ExternalError::CutOff)? {
        (&VERSION, [COMPRESSED, rest @ ..]) => {
            let packed = rest.get(4..).ok_or(ExternalError::CutOff)?;
            let mut unpacked = Vec::new();
            let read = ZlibDecoder::new(packed).take(MAX_UNPACKED + 1).read_to_end(&mut unpacked);
            if read.is_err() || unpacked.len() as u64 > MAX_UNPACKED {
                return Err(ExternalError::Packed);
            }
            Reader::read(&unpacked)
        }
        (&VERSION, rest) => Reader::read(rest),
        _ => Err(ExternalError::NotATerm),
    }
}

/// Decodes the fun that follows a [`FUN`] tag, if there is one.
pub fn decode_fun(rest: &[u8]) -> Option<Term> {
    Reader { rest, budget: 0 }.fun().ok()
}

/// The atoms in encoded terms that could name a module or a function. Other bytes may look like one too.
pub fn names(encoded: &[u8]) -> impl Iterator<Item = &str> {
    (0..encoded.len()).filter_map(|at| {
        let ([115 | 119, length, rest @ ..] | [100 | 118, 0, length, rest @ ..]) = &encoded[at..] else {
            return None;
        };
        let name = rest.get(..usize::from(*length))?;
        if !name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_.@?!".contains(byte)) {
            return None;
        }
        str::from_utf8(name).ok()
    })
}

struct Reader<'b> {
    rest: &'b [u8],
    /// How many more terms may follow.
    budget: usize,
}

impl<'b> Reader<'b> {
    fn read(rest: &'b [u8]) -> Result<Term, ExternalError> {
        let mut reader = Self { rest, budget: MAX_TERMS };
        let term = reader.term(0)?;
        if reader.rest.is_empty() { Ok(term) } else { Err(ExternalError::Trailing) }
    }

    fn take(&mut self, length: usize) -> Result<&'b [u8], ExternalError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(ExternalError::CutOff)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ExternalError> {
        self.take(N)?.try_into().map_err(|_| ExternalError::CutOff)
    }

    fn byte(&mut self) -> Result<usize, ExternalError> {
        self.array().map(|[byte]| usize::from(byte))
    }

    fn short(&mut self) -> Result<usize, ExternalError> {
        self.array().map(|bytes| usize::from(u16::from_be_bytes(bytes)))
    }

    fn long(&mut self) -> Result<usize, ExternalError> {
        usize::try_from(u32::from_be_bytes(self.array()?)).map_err(|_| ExternalError::CutOff)
    }

    fn count(&mut self, terms: usize) -> Result<(), ExternalError> {
        self.budget = self.budget.checked_sub(terms).ok_or(ExternalError::TooMany)?;
        Ok(())
    }

    fn term(&mut self, depth: u32) -> Result<Term, ExternalError> {
        if depth > MAX_DEPTH {
            return Err(ExternalError::TooDeep);
        }
        self.count(1)?;
        let [tag] = self.array()?;
        match tag {
            104 => self.byte().and_then(|count| self.terms(count, depth)).map(Term::Tuple),
            105 => self.long().and_then(|count| self.terms(count, depth)).map(Term::Tuple),
            108 => self.list(depth),
            FUN => self.fun(),
            116 => self.map(depth),
            tag => self.leaf(tag),
        }
    }

    /// Decodes a term without children. Separate from `term` to keep the recursive stack frames small.
    fn leaf(&mut self, tag: u8) -> Result<Term, ExternalError> {
        match tag {
            97 => Ok(Term::Integer(u8::from_be_bytes(self.array()?).into())),
            98 => Ok(Term::Integer(i32::from_be_bytes(self.array()?).into())),
            70 => {
                let value = f64::from_be_bytes(self.array()?);
                if value.is_finite() { Ok(Term::Float(value)) } else { Err(ExternalError::Damaged) }
            }
            77 => self.bits(),
            100 | 115 | 118 | 119 => self.atom(tag).map(Term::Atom),
            106 => Ok(Term::List(Vec::new())),
            107 => self.short().and_then(|length| self.latin1(length)).map(|text| Term::string(&text)),
            109 => self.long().and_then(|length| self.take(length)).map(|bytes| Term::Binary(bytes.to_vec())),
            110 => self.byte().and_then(|length| self.big(length)),
            111 => self.long().and_then(|length| self.big(length)),
            tag => Err(ExternalError::Foreign(tag)),
        }
    }

    fn bits(&mut self) -> Result<Term, ExternalError> {
        let (length, [used]) = (self.long()?, self.array()?);
        let bytes = self.take(length)?.to_vec();
        match used {
            1..8 if !bytes.is_empty() => Ok(Term::Bits { bytes, free: 8 - used }),
            8 => Ok(Term::Binary(bytes)),
            _ => Err(ExternalError::Damaged),
        }
    }

    /// Literal tables are searched for atoms and funs at every offset, so neither may read far ahead.
    fn atom(&mut self, tag: u8) -> Result<String, ExternalError> {
        let length = match tag {
            100 | 118 => self.short()?,
            115 | 119 => self.byte()?,
            _ => return Err(ExternalError::Damaged),
        };
        if length > 4 * MAX_ATOM {
            return Err(ExternalError::Damaged);
        }
        let name = if matches!(tag, 100 | 115) { self.latin1(length)? } else { self.utf8(length)? };
        if name.chars().count() <= MAX_ATOM { Ok(name) } else { Err(ExternalError::Damaged) }
    }

    fn fun(&mut self) -> Result<Term, ExternalError> {
        let module = self.array().and_then(|[tag]| self.atom(tag))?;
        let name = self.array().and_then(|[tag]| self.atom(tag))?;
        let arity = match self.array()? {
            [97] => self.byte()?,
            [98] => self.long()?,
            _ => return Err(ExternalError::Damaged),
        };
        let arity = arity.try_into().map_err(|_| ExternalError::Damaged)?;
        Ok(Term::Fun { module, name, arity })
    }

    fn map(&mut self, depth: u32) -> Result<Term, ExternalError> {
        let count = self.long()?.saturating_mul(2);
        let mut flat = self.terms(count, depth)?.into_iter();
        Ok(Term::Map(std::iter::from_fn(|| flat.next().zip(flat.next())).collect()))
    }

    /// Each term takes at least one byte, so a count above the remaining length is rejected before allocating memory.
    fn terms(&mut self, count: usize, depth: u32) -> Result<Vec<Term>, ExternalError> {
        if count > self.rest.len() {
            return Err(ExternalError::CutOff);
        }
        (0..count).map(|_| self.term(depth + 1)).collect()
    }

    fn list(&mut self, depth: u32) -> Result<Term, ExternalError> {
        let mut items = self.long().and_then(|count| self.terms(count, depth))?;
        // Recursion would copy the items of a tail once for each list before it.
        while let [108, rest @ ..] = self.rest {
            self.rest = rest;
            items.extend(self.long().and_then(|count| self.terms(count, depth))?);
        }
        let tail = self.term(depth + 1)?;
        self.count(tail.characters())?;
        Ok(Term::cons(items, tail))
    }

    fn latin1(&mut self, length: usize) -> Result<String, ExternalError> {
        Ok(self.take(length)?.iter().map(|&byte| char::from(byte)).collect())
    }

    fn utf8(&mut self, length: usize) -> Result<String, ExternalError> {
        String::from_utf8(self.take(length)?.to_vec()).map_err(|_| ExternalError::Damaged)
    }

    /// Decodes the sign, then the digits in little-endian order.
    fn big(&mut self, length: usize) -> Result<Term, ExternalError> {
        let sign = if self.byte()? == 0 { Sign::Plus } else { Sign::Minus };
        Ok(BigInt::from_bytes_le(sign, self.take(length)?).into())
    }
}

/// Encodes a term so that every OTP since 25 can decode it.
#[must_use]
pub fn encode(term: &Term) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    write(term, &mut bytes);
    bytes
}

fn write(term: &Term, to: &mut Vec<u8>) {
    match term {
        Term::Atom(name) => write_atom(name, to),
        Term::Integer(value) => match i32::try_from(*value) {
            Ok(value) => {
                to.push(98);
                to.extend(value.to_be_bytes());
            }
            Err(_) => write_big(&BigInt::from(*value), to),
        },
        Term::BigInteger(value) => write_big(value, to),
        Term::Float(value) => {
            to.push(70);
            to.extend(value.to_be_bytes());
        }
        Term::String(text) => write_string(text, to),
        Term::Binary(bytes) => {
            write_length(109, bytes.len(), to);
            to.extend(bytes);
        }
        Term::Bits { bytes, free } => {
            write_length(77, bytes.len(), to);
            to.push(8 - free);
            to.extend(bytes);
        }
        Term::Tuple(items) => {
            write_length(105, items.len(), to);
            items.iter().for_each(|item| write(item, to));
        }
        Term::List(items) if items.is_empty() => to.push(106),
        Term::List(items) => {
            write_length(108, items.len(), to);
            items.iter().for_each(|item| write(item, to));
            to.push(106);
        }
        Term::ImproperList(items, tail) => {
            write_length(108, items.len(), to);
            items.iter().for_each(|item| write(item, to));
            write(tail, to);
        }
        Term::Map(pairs) => {
            write_length(116, pairs.len(), to);
            for (key, value) in pairs {
                write(key, to);
                write(value, to);
            }
        }
        Term::Fun { module, name, arity } => {
            to.push(FUN);
            write_atom(module, to);
            write_atom(name, to);
            to.extend([97, *arity]);
        }
    }
}

/// No term here reaches four gigabytes.
fn write_length(tag: u8, length: usize, to: &mut Vec<u8>) {
    to.push(tag);
    to.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
}

/// An atom has at most 255 characters, which take up to 1020 bytes.
fn write_atom(name: &str, to: &mut Vec<u8>) {
    to.push(118);
    to.extend(u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes());
    to.extend(name.as_bytes());
}

/// Encodes Latin-1 text as a string, if it is short enough, and any other text as a list of characters.
fn write_string(text: &str, to: &mut Vec<u8>) {
    let latin1: Option<Vec<u8>> = text.chars().map(|one| u8::try_from(one).ok()).collect();
    match latin1.and_then(|bytes| u16::try_from(bytes.len()).ok().map(|length| (length, bytes))) {
        Some((length, bytes)) => {
            to.push(107);
            to.extend(length.to_be_bytes());
            to.extend(bytes);
        }
        None => {
            write(&Term::List(text.chars().map(|one| Term::Integer(u32::from(one).into())).collect()), to)
        }
    }
}

fn write_big(value: &BigInt, to: &mut Vec<u8>) {
    let (sign, digits) = value.to_bytes_le();
    write_length(111, digits.len(), to);
    to.push(u8::from(sign == Sign::Minus));
    to.extend(digits);
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::ZlibEncoder;
    use std::io::Write as _;

    fn packed(content: &[u8]) -> Vec<u8> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(content).unwrap();
        // Nothing trusts the unpacked length that is given here.
        [&[131, 80, 0, 0, 0, 1][..], &encoder.finish().unwrap()].concat()
    }

    fn nested(depth: u32) -> Term {
        (0..depth).fold(Term::List(vec![]), |inner, _| Term::Tuple(vec![inner]))
    }

    /// One term of each kind.
    fn everything() -> Term {
        Term::Tuple(vec![
            Term::atom("reply"),
            Term::atom("\u{e4}\u{4e16}"),
            Term::Integer(7),
            Term::Integer(-70_000),
            Term::Integer(1 << 40),
            Term::from(-BigInt::from(2).pow(200)),
            Term::Float(0.5),
            Term::string("shop"),
            Term::string("sh\u{f6}p"),
            Term::string(&"x".repeat(100)),
            Term::Binary(vec![7; 16]),
            Term::Bits { bytes: vec![0xa0], free: 5 },
            Term::List(vec![Term::atom("a"), Term::List(vec![])]),
            Term::ImproperList(vec![Term::atom("a")], Box::new(Term::atom("b"))),
            Term::Map(vec![(Term::atom("os_pid"), Term::Integer(70_000))]),
            Term::Fun { module: "shop".to_owned(), name: "open".to_owned(), arity: 1 },
        ])
    }

    #[test]
    fn terms_round_trip() {
        assert_eq!(decode(&encode(&everything())), Ok(everything()));
        assert_eq!(decode(&encode(&nested(MAX_DEPTH))), Ok(nested(MAX_DEPTH)));
        // Characters beyond one byte, and strings of more than 65,535 characters, are lists in Erlang.
        for text in ["\u{4e16}\u{754c}".to_owned(), "x".repeat(70_000)] {
            let read = decode(&encode(&Term::string(&text))).unwrap();
            assert_eq!(read.as_text().as_deref(), Some(text.as_str()));
        }
    }

    #[test]
    fn compressed_and_plain_terms_decode_the_same() {
        let term = Ok(Term::Tuple(vec![Term::atom("ok"), Term::Integer(7), Term::Map(vec![])]));
        let content = b"\x68\x03\x77\x02ok\x61\x07\x74\0\0\0\0";
        assert_eq!(decode(&[&[131][..], content].concat()), term);
        assert_eq!(decode(&packed(content)), term);
    }

    #[test]
    fn older_forms_of_atoms_and_numbers_are_read() {
        for (bytes, term) in [
            (&b"\x83\x64\x00\x02ok"[..], Term::atom("ok")),
            (b"\x83\x73\x02ok", Term::atom("ok")),
            (b"\x83\x77\x02ok", Term::atom("ok")),
            (b"\x83\x6e\x01\x01\x07", Term::Integer(-7)),
            (b"\x83\x68\x00", Term::Tuple(vec![])),
        ] {
            assert_eq!(decode(bytes), Ok(term), "{bytes:?}");
        }
    }

    #[test]
    fn a_list_is_the_same_however_its_tail_is_encoded() {
        let list = Term::List(vec![Term::Integer(1), Term::Integer(2)]);
        for (bytes, term) in [
            (&b"\x83\x6c\0\0\0\0\x61\x01"[..], Term::Integer(1)),
            (b"\x83\x6c\0\0\0\x01\x61\x01\x6c\0\0\0\x01\x61\x02\x6a", list.clone()),
            (b"\x83\x6c\0\0\0\x01\x61\x01\x6b\0\x01\x02", list),
        ] {
            assert_eq!(decode(bytes), Ok(term), "{bytes:?}");
        }
        let long_tail =
            Term::ImproperList(vec![Term::Integer(1)], Box::new(Term::string(&"x".repeat(60_000))));
        assert_eq!(decode(&encode(&Term::List(vec![long_tail; 20]))), Err(ExternalError::TooMany));
    }

    #[test]
    fn atoms_are_no_longer_than_erlang_allows() {
        let longest = Term::atom(&"\u{1f600}".repeat(MAX_ATOM));
        assert_eq!(decode(&encode(&longest)), Ok(longest));
        assert_eq!(decode(&encode(&Term::atom(&"a".repeat(MAX_ATOM + 1)))), Err(ExternalError::Damaged));
        assert_eq!(names(&b"\x68\x03\x64\xff".repeat(20_000)).count(), 0);
        // The name of this fun is a binary, which is rejected before its content is read.
        assert_eq!(decode(b"\x83\x71\x77\x01m\x6d\0\xff\xff\xff"), Err(ExternalError::Damaged));
    }

    #[test]
    fn malformed_and_oversized_terms_are_rejected() {
        use ExternalError::{CutOff, Damaged, Foreign, NotATerm, Packed, TooDeep, TooMany, Trailing};
        for (claims, why) in [
            (&b""[..], CutOff),
            (b"\x83", CutOff),
            (b"hello", NotATerm),
            (b"\x83\x50\x7f\xff\xff\xff", Packed),
            (b"\x83\x68\x01\x50\x7f\xff\xff\xff", Foreign(80)),
            (b"\x83\x6c\xff\xff\xff\xff\x6a", CutOff),
            (b"\x83\x69\xff\xff\xff\xff\x6a", CutOff),
            (b"\x83\x74\xff\xff\xff\xff\x6a", CutOff),
            (b"\x83\x6d\xff\xff\xff\xff", CutOff),
            (b"\x83\x6e\xff\x00\x01", CutOff),
            (b"\x83\x6f\xff\xff\xff\xff\x00", CutOff),
            (b"\x83\x70\xff\xff\xff\xff\x00", Foreign(112)),
            (b"\x83\x4d\x00\x00\x00\x01\x09\x00", Damaged),
            (b"\x83\x6a\x6a", Trailing),
        ] {
            assert_eq!(decode(claims), Err(why), "{claims:?}");
        }
        assert_eq!(decode(&encode(&nested(MAX_DEPTH + 1))), Err(TooDeep));
        assert_eq!(decode(&[&[131][..], &b"\x68\x01".repeat(1 << 20)].concat()), Err(TooDeep));
        let bomb = packed(&vec![0; 64 << 20]);
        assert!(bomb.len() < 1 << 20);
        assert_eq!(decode(&bomb), Err(Packed));
        // Each of these bytes is a term of its own.
        let many = encode(&Term::List(vec![Term::List(vec![]); MAX_TERMS]));
        assert_eq!(decode(&many), Err(TooMany));
        assert_eq!(decode(&packed(&many[1..])), Err(TooMany));
    }

    #[test]
    fn a_term_truncated_at_any_length_is_rejected() {
        let whole = encode(&everything());
        for length in 0..whole.len() {
            assert_eq!(decode(&whole[..length]), Err(ExternalError::CutOff), "{length}");
        }
    }
}

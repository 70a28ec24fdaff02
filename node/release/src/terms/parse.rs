//! A recursive-descent parser over `erl_tokenize`. The size of its input and the depth of its recursion are
//! limited.

use super::bits::{Bits, MAX_BITS, SegmentLayout};
use super::external;
use super::source::{
    self, END_OF_FILE, MAX_DEPTH, MAX_DIGITS, MAX_KEY_BYTES, MAX_TERMS, TermError, TermProblem,
};
use super::term::{MAX_ATOM, Term};
use crate::saved;
use erl_tokenize::{Keyword, Position, Symbol, Token, TokenKind, TokenValue, scan_token};
use num_bigint::BigInt;
use std::collections::HashMap;

/// Reads all terms of a file, like `file:consult/1`.
pub fn consult(bytes: &[u8]) -> Result<Vec<Term>, TermError> {
    read_terms(bytes).map_err(|error| source::blame_nul(error, bytes))
}

fn read_terms(bytes: &[u8]) -> Result<Vec<Term>, TermError> {
    let text = source::decode(bytes)?;
    let mut parser = Parser::new(&text)?;
    let mut terms = Vec::new();
    while parser.next.is_some() {
        terms.push(parser.term(0)?);
        parser.full_stop()?;
    }
    Ok(terms)
}

/// Reads a file that must contain exactly one term.
pub fn consult_one(bytes: &[u8]) -> Result<Term, TermError> {
    let terms = consult(bytes)?;
    let found = terms.len();
    <[Term; 1]>::try_from(terms)
        .map(|[term]| term)
        .map_err(|_| TermError::at_start(TermProblem::NotOneTerm { found }))
}

/// Reads one token ahead. Skips whitespace and comments.
struct Parser<'a> {
    source: &'a str,
    next: Option<Token>,
    /// Where `next` ends, or the end of the source.
    position: Position,
    terms: usize,
    /// The size of all binaries so far, including unfinished ones.
    bits: usize,
    key_bytes: usize,
}

impl<'a> Parser<'a> {
    fn new(source: &'a str) -> Result<Self, TermError> {
        let mut parser =
            Self { source, next: None, position: Position::new(), terms: 0, bits: 0, key_bytes: 0 };
        parser.advance()?;
        Ok(parser)
    }

    fn advance(&mut self) -> Result<(), TermError> {
        loop {
            let token = scan_token(self.source, self.position).map_err(|error| self.no_token(&error))?;
            self.position = token.map_or(self.position, Token::end);
            if token.is_none_or(|token| token.kind().is_lexical()) {
                self.next = token;
                return Ok(());
            }
        }
    }

    fn no_token(&self, error: &erl_tokenize::Error) -> TermError {
        // The position may be in the middle of a character.
        let found = self.source.get(error.position.offset()..).and_then(|rest| rest.chars().next());
        let misleads = found.and_then(|found| saved::misleading(found.encode_utf8(&mut [0; 4])));
        TermError::at(
            error.position,
            misleads.map_or(TermProblem::Token(error.kind), TermProblem::Misleading),
        )
    }

    fn unexpected<T>(&self, expected: &'static str) -> Result<T, TermError> {
        let (position, found) = match self.next {
            Some(token) => (token.start(), abbreviated(token.text(self.source))),
            None => (self.position, END_OF_FILE.to_owned()),
        };
        Err(TermError::at(position, TermProblem::Unexpected { expected, found }))
    }

    fn problem<T>(&self, problem: TermProblem) -> Result<T, TermError> {
        Err(TermError::at(self.next.map_or(self.position, Token::start), problem))
    }

    fn at(&self, symbol: Symbol) -> bool {
        self.next.is_some_and(|token| token.kind() == TokenKind::Symbol(symbol))
    }

    /// Skips `symbol`, if it is next.
    fn accept(&mut self, symbol: Symbol) -> Result<bool, TermError> {
        let found = self.at(symbol);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn expect(&mut self, symbol: Symbol, name: &'static str) -> Result<(), TermError> {
        if self.accept(symbol)? { Ok(()) } else { self.unexpected(name) }
    }

    /// Reads the dot that ends a term. It counts only before whitespace, a comment or the end of the file.
    fn full_stop(&mut self) -> Result<(), TermError> {
        let ends_term = self.next.is_some_and(|token| {
            let rest = &self.source[token.end().offset()..];
            token.kind() == TokenKind::Symbol(Symbol::Dot)
                && rest
                    .chars()
                    .next()
                    .is_none_or(|c| c == '%' || matches!(c, '\0'..=' ' | '\u{80}'..='\u{a0}'))
        });
        if ends_term { self.advance() } else { self.unexpected("a full stop") }
    }

    fn term(&mut self, depth: usize) -> Result<Term, TermError> {
        if depth > MAX_DEPTH {
            return self.problem(TermProblem::TooDeep);
        }
        self.count(1)?;
        let Some(token) = self.next else { return self.unexpected("a term") };
        match token.value(self.source) {
            TokenValue::Atom(_) => self.atom().map(Term::Atom),
            // Reserved since OTP 27, but plain atoms in earlier versions.
            TokenValue::Keyword(Keyword::Maybe) => self.leaf(Term::atom("maybe")),
            TokenValue::Keyword(Keyword::Else) => self.leaf(Term::atom("else")),
            TokenValue::Keyword(Keyword::Fun) => self.fun(),
            TokenValue::Integer(_) | TokenValue::Float(_) | TokenValue::Char(_) => self.number(),
            TokenValue::String(_) => self.adjacent_strings().map(|text| Term::string(&text)),
            TokenValue::SigilString { prefix, content, suffix } => {
                self.sigil(prefix, content.into_owned(), suffix)
            }
            TokenValue::Symbol(symbol) => self.compound(symbol, depth),
            TokenValue::Keyword(_) | TokenValue::Variable(_) => self.unexpected("a term"),
            TokenValue::Comment(_) | TokenValue::Whitespace(_) => self.unexpected("a visible token"),
        }
    }

    fn count(&mut self, terms: usize) -> Result<(), TermError> {
        self.terms += terms;
        if self.terms > MAX_TERMS { self.problem(TermProblem::TooManyTerms) } else { Ok(()) }
    }

    fn leaf(&mut self, term: Term) -> Result<Term, TermError> {
        self.advance()?;
        Ok(term)
    }

    fn compound(&mut self, symbol: Symbol, depth: usize) -> Result<Term, TermError> {
        match symbol {
            Symbol::OpenBrace => {
                self.advance()?;
                self.sequence(Symbol::CloseBrace, "',' or '}'", |parser| parser.term(depth + 1))
                    .map(Term::Tuple)
            }
            Symbol::OpenSquare => {
                self.advance()?;
                self.list(depth)
            }
            Symbol::Sharp => {
                self.advance()?;
                self.map(depth)
            }
            Symbol::DoubleLeftAngle => {
                self.advance()?;
                let mut bits = Bits::default();
                self.sequence(Symbol::DoubleRightAngle, "',' or '>>'", |parser| {
                    parser.segment(&mut bits, depth + 1)
                })?;
                Ok(bits.into_term())
            }
            Symbol::OpenParen => {
                self.advance()?;
                let term = self.term(depth + 1)?;
                self.expect(Symbol::CloseParen, "')'")?;
                Ok(term)
            }
            Symbol::Hyphen | Symbol::Plus => {
                self.advance()?;
                self.signed(symbol == Symbol::Hyphen)
            }
            _ => self.unexpected("a term"),
        }
    }

    /// Reads items, separated by commas, up to `close`. The opening symbol has been read.
    fn sequence<T>(
        &mut self,
        close: Symbol,
        expected: &'static str,
        mut item: impl FnMut(&mut Self) -> Result<T, TermError>,
    ) -> Result<Vec<T>, TermError> {
        let mut items = Vec::new();
        if self.accept(close)? {
            return Ok(items);
        }
        loop {
            items.push(item(self)?);
            if self.accept(close)? {
                return Ok(items);
            }
            self.expect(Symbol::Comma, expected)?;
        }
    }

    fn list(&mut self, depth: usize) -> Result<Term, TermError> {
        let mut items = Vec::new();
        if self.accept(Symbol::CloseSquare)? {
            return Ok(Term::List(items));
        }
        loop {
            items.push(self.term(depth + 1)?);
            if self.accept(Symbol::CloseSquare)? {
                return Ok(Term::List(items));
            }
            if self.accept(Symbol::VerticalBar)? {
                let tail = self.term(depth + 1)?;
                self.expect(Symbol::CloseSquare, "']'")?;
                self.count(tail.characters())?;
                return Ok(Term::cons(items, tail));
            }
            self.expect(Symbol::Comma, "',', '|' or ']'")?;
        }
    }

    /// Reads a map. The last of two equal keys wins, as in Erlang.
    fn map(&mut self, depth: usize) -> Result<Term, TermError> {
        self.expect(Symbol::OpenBrace, "'{' (records are not supported)")?;
        let pairs = self.sequence(Symbol::CloseBrace, "',' or '}'", |parser| {
            let key = parser.term(depth + 1)?;
            parser.expect(Symbol::DoubleRightArrow, "'=>'")?;
            Ok((key, parser.term(depth + 1)?))
        })?;
        let mut places = HashMap::new();
        let mut unique: Vec<(Term, Term)> = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            let encoded = external::encode(&key);
            self.key_bytes += encoded.len();
            if self.key_bytes > MAX_KEY_BYTES {
                return self.problem(TermProblem::KeysTooLarge);
            }
            let place = *places.entry(encoded).or_insert(unique.len());
            match unique.get_mut(place) {
                Some(entry) => entry.1 = value,
                None => unique.push((key, value)),
            }
        }
        Ok(Term::Map(unique))
    }

    /// Reads `Value:Size/type`. After a string, size and type apply to each of its characters.
    fn segment(&mut self, bits: &mut Bits, depth: usize) -> Result<(), TermError> {
        let written = match self.next.map(Token::kind) {
            Some(TokenKind::String) => {
                let text = self.adjacent_strings()?;
                let layout = self.layout()?;
                text.chars().try_for_each(|c| self.append(bits, &Term::Integer(u32::from(c).into()), layout))
            }
            Some(TokenKind::Symbol(Symbol::DoubleLeftAngle | Symbol::OpenParen)) => {
                let value = self.term(depth)?;
                let layout = self.layout()?;
                self.append(bits, &value, layout)
            }
            _ => {
                let minus = self.accept(Symbol::Hyphen)?;
                let value = self.signed(minus)?;
                let layout = self.layout()?;
                self.append(bits, &value, layout)
            }
        };
        match written {
            Some(()) => Ok(()),
            None => self.problem(TermProblem::BinarySegment),
        }
    }

    /// Appends a segment to `bits`. Counts it at once, because the next one may contain another binary.
    fn append(&mut self, bits: &mut Bits, value: &Term, layout: SegmentLayout) -> Option<()> {
        let before = bits.count();
        bits.allow(MAX_BITS.saturating_sub(self.bits));
        bits.push(value, layout)?;
        self.bits += bits.count() - before;
        Some(())
    }

    fn layout(&mut self) -> Result<SegmentLayout, TermError> {
        let mut layout = SegmentLayout::default();
        if self.accept(Symbol::Colon)? {
            layout.size = Some(self.small_number()?);
        }
        if self.accept(Symbol::Slash)? {
            loop {
                let word = self.atom()?;
                if word == "unit" {
                    self.expect(Symbol::Colon, "':'")?;
                    layout.unit = Some(self.small_number()?);
                } else if layout.word(&word).is_none() {
                    return self.problem(TermProblem::BinarySegment);
                }
                if !self.accept(Symbol::Hyphen)? {
                    break;
                }
            }
        }
        Ok(layout)
    }

    fn small_number(&mut self) -> Result<usize, TermError> {
        match self.number()? {
            Term::Integer(value) => {
                usize::try_from(value).or_else(|_| self.problem(TermProblem::BinarySegment))
            }
            _ => self.problem(TermProblem::BinarySegment),
        }
    }

    /// Reads adjacent strings as one: `"a" "b"` is `"ab"`.
    fn adjacent_strings(&mut self) -> Result<String, TermError> {
        let mut text = String::new();
        while let Some(token) = self.next
            && let TokenValue::String(part) = token.value(self.source)
        {
            text.push_str(&part);
            self.advance()?;
        }
        Ok(text)
    }

    fn sigil(&mut self, prefix: &str, content: String, suffix: &str) -> Result<Term, TermError> {
        match (prefix, suffix) {
            ("" | "b" | "B", "") => self.leaf(Term::Binary(content.into_bytes())),
            ("s" | "S", "") => self.leaf(Term::string(&content)),
            _ => self.problem(TermProblem::UnknownSigil),
        }
    }

    fn signed(&mut self, negative: bool) -> Result<Term, TermError> {
        match self.next.map(Token::kind) {
            Some(TokenKind::Integer | TokenKind::Float | TokenKind::Char) => {}
            _ => return self.problem(TermProblem::NotANumber),
        }
        Ok(match self.number()? {
            Term::Integer(value) if negative => Term::Integer(-value),
            Term::BigInteger(value) if negative => (-value).into(),
            Term::Float(value) if negative => Term::Float(-value),
            number => number,
        })
    }

    /// Reads an unsigned number. An `Integer` is at most `i128::MAX`, so a sign cannot overflow it.
    fn number(&mut self) -> Result<Term, TermError> {
        let Some(token) = self.next else { return self.unexpected("a number") };
        let term = match token.value(self.source) {
            TokenValue::Char(c) => Term::Integer(i128::from(u32::from(c))),
            TokenValue::Float(value) => Term::Float(value),
            TokenValue::Integer(Some(value)) => Term::Integer(i128::from(value)),
            TokenValue::Integer(None) => match wide_integer(token.text(self.source)) {
                Some(value) => value,
                None => return self.problem(TermProblem::TooManyDigits),
            },
            _ => return self.unexpected("a number"),
        };
        self.leaf(term)
    }

    /// Reads `fun module:name/arity`, the only kind of fun that text can represent.
    fn fun(&mut self) -> Result<Term, TermError> {
        self.advance()?;
        let module = self.atom()?;
        self.expect(Symbol::Colon, "':'")?;
        let name = self.atom()?;
        self.expect(Symbol::Slash, "'/'")?;
        match self.next.map(|token| token.value(self.source)) {
            Some(TokenValue::Integer(Some(arity))) => match u8::try_from(arity) {
                Ok(arity) => self.leaf(Term::Fun { module, name, arity }),
                Err(_) => self.unexpected("an arity"),
            },
            _ => self.unexpected("an arity"),
        }
    }

    fn atom(&mut self) -> Result<String, TermError> {
        match self.next.map(|token| token.value(self.source)) {
            Some(TokenValue::Atom(name)) if name.chars().count() > MAX_ATOM => {
                self.unexpected("a shorter atom")
            }
            Some(TokenValue::Atom(name)) => {
                self.advance()?;
                Ok(name.into_owned())
            }
            _ => self.unexpected("an atom"),
        }
    }
}

/// Parses an integer of more than 64 bits, as `radix#digits` or decimal, with `_` between digits.
fn wide_integer(text: &str) -> Option<Term> {
    let text: String = text.chars().filter(|&c| c != '_').collect();
    let (radix, digits) = text.split_once('#').unwrap_or(("10", &text));
    if digits.len() > MAX_DIGITS {
        return None;
    }
    let value =
        BigInt::parse_bytes(digits.as_bytes(), radix.parse().ok().filter(|radix| (2..=36).contains(radix))?)?;
    // It is written back in decimal, which needs more digits than a higher radix. Each holds more than three bits.
    let fits = value.bits() <= 3 * MAX_DIGITS as u64 || value.to_string().len() <= MAX_DIGITS;
    fits.then(|| value.into())
}

/// At most 40 characters of a token, for a message.
fn abbreviated(text: &str) -> String {
    let mut characters = text.chars();
    let start: String = characters.by_ref().take(40).collect();
    if characters.next().is_some() { format!("{start}...") } else { start }
}

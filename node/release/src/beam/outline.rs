//! Reads the interfaces and calls of many modules on two threads. That is half of the analysis of a large app.

use super::chunks::{BeamError, atoms};
use super::code::ModuleCode;
use super::{Calls, Interface, Symbols, UNKNOWN_CODE, with_chunks};
use std::thread;

type Outline = (Interface, Calls);

/// The outlines of these modules, in order. A module that cannot be parsed has none, and the last half is missing if no
/// thread can be started.
pub(crate) fn outlines(contents: &[Vec<u8>], symbols: &mut Symbols) -> Vec<Option<Outline>> {
    let read = |part: &[Vec<u8>], symbols: &mut Symbols| {
        Vec::from_iter(part.iter().map(|content| outline(content, symbols).ok()))
    };
    let (first, second) = contents.split_at(contents.len() / 2);
    let mut other_symbols = Symbols::default();
    let (mut all, others) = thread::scope(|scope| {
        let helper = thread::Builder::new().spawn_scoped(scope, || read(second, &mut other_symbols));
        let own = read(first, symbols);
        (own, helper.ok().and_then(|helper| helper.join().ok()).unwrap_or_default())
    });
    let numbers = symbols.merge(&other_symbols);
    all.extend(
        others.into_iter().map(|one| one.map(|(interface, calls)| (interface, calls.renumbered(&numbers)))),
    );
    all
}

fn outline(content: &[u8], symbols: &mut Symbols) -> Result<Outline, BeamError> {
    with_chunks(content, |chunks| {
        let atoms = atoms(chunks)?;
        let calls = ModuleCode::read_calls(chunks, &atoms).and_then(|code| Calls::of(&code, symbols));
        Ok((Interface::of(chunks, atoms)?, calls.ok_or(UNKNOWN_CODE)?))
    })
}

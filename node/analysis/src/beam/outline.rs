//! Reads the interfaces and calls of many modules on two threads. That is half of the analysis of a large app.

use super::calls::Calls;
use super::chunks::{atoms, chunks, unpack};
use super::code::ModuleCode;
use super::interface::Interface;
use super::symbols::Symbols;
use std::thread;

type Outline = (Interface, Calls);

/// The outlines of these modules, in order. A module that cannot be parsed has none, and the last half is missing if no
/// thread can be started.
pub(crate) fn outlines(contents: &[Vec<u8>], symbols: &mut Symbols) -> Vec<Option<Outline>> {
    let read = |part: &[Vec<u8>], symbols: &mut Symbols| {
        Vec::from_iter(part.iter().map(|content| outline(content, symbols)))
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

fn outline(content: &[u8], symbols: &mut Symbols) -> Option<Outline> {
    let unpacked = unpack(content).ok()?;
    let chunks = chunks(&unpacked).ok()?;
    let atoms = atoms(&chunks).ok()?;
    let calls = Calls::of(&ModuleCode::read_calls(&chunks, &atoms)?, symbols)?;
    Some((Interface::of(&chunks, atoms).ok()?, calls))
}

//! Reads the interfaces and calls of many modules on two threads. That is half of the analysis of a large app.

use super::calls::Calls;
use super::file::chunks::{BeamError, atoms, chunks, unpack};
use super::file::code::ModuleCode;
use super::interface::Interface;
use super::symbols::Symbols;
use std::{panic, thread};

pub(crate) struct Outline {
    pub(crate) interface: Interface,
    pub(crate) calls: Calls,
}

/// The outlines of these modules, in order.
pub(crate) fn outlines(contents: &[Vec<u8>], symbols: &mut Symbols) -> Vec<Result<Outline, BeamError>> {
    let read_all = |contents: &[Vec<u8>], symbols: &mut Symbols| {
        Vec::from_iter(contents.iter().map(|content| outline(content, symbols)))
    };
    // The second thread numbers its functions in a table of its own, which is merged afterwards.
    let read_apart = |contents| {
        let mut symbols = Symbols::default();
        (read_all(contents, &mut symbols), symbols)
    };
    let (first_half, second_half) = contents.split_at(contents.len() / 2);
    thread::scope(|scope| {
        let helper = thread::Builder::new().spawn_scoped(scope, || read_apart(second_half));
        let mut outlines = read_all(first_half, symbols);
        let (others, other_symbols) = match helper {
            Ok(helper) => helper.join().unwrap_or_else(|payload| panic::resume_unwind(payload)),
            Err(_no_thread) => read_apart(second_half),
        };
        let renumbering = symbols.merge(&other_symbols);
        for outline in others {
            outlines.push(outline.map(|one| Outline { calls: one.calls.renumbered(&renumbering), ..one }));
        }
        outlines
    })
}

fn outline(content: &[u8], symbols: &mut Symbols) -> Result<Outline, BeamError> {
    let unpacked = unpack(content)?;
    let chunks = chunks(&unpacked)?;
    let atoms = atoms(&chunks)?;
    let code = ModuleCode::read_calls(&chunks, &atoms);
    let calls = code.and_then(|code| Calls::of(&code, symbols)).ok_or(BeamError("unknown instructions"))?;
    Ok(Outline { interface: Interface::of(&chunks, atoms)?, calls })
}

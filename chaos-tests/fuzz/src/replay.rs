//! Without libFuzzer, the program checks the files that are given as arguments. With `FUZZ_SEED`, it also checks random
//! mutations of them. That finds less than a search guided by coverage, but needs no build of its own.

use anyhow::{Context as _, ensure};
use std::{env, fs, panic};

/// The files share this number of mutations.
const MUTATIONS: usize = 5_000;

pub(super) fn run(check: fn(&[u8])) -> anyhow::Result<()> {
    let files: Vec<String> = env::args().skip(1).collect();
    ensure!(!files.is_empty(), "name the files to check");
    for file in &files {
        let input = fs::read(file).with_context(|| format!("cannot read {file}"))?;
        ensure!(panic::catch_unwind(|| check(&input)).is_ok(), "{file} fails");
        let Ok(seed) = env::var("FUZZ_SEED") else { continue };
        let mut random = blake3::Hasher::new().update(seed.as_bytes()).update(&input).finalize_xof();
        for _ in 0..MUTATIONS.div_ceil(files.len()) {
            let mutation = mutate(input.clone(), &mut random);
            if panic::catch_unwind(|| check(&mutation)).is_err() {
                fs::write(format!("{file}.failed"), mutation)?;
                anyhow::bail!("a mutation fails; it is saved as {file}.failed");
            }
        }
    }
    Ok(())
}

/// Replaces up to three short ranges: with nothing, with a random byte, or with a copy of another range.
fn mutate(mut input: Vec<u8>, random: &mut blake3::OutputReader) -> Vec<u8> {
    let mut up_to = |most: usize| {
        let mut bytes = [0; 4];
        random.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % (most + 1)
    };
    for _ in 0..=up_to(2) {
        let replacement = match up_to(3) {
            0 => Vec::new(),
            1 => input.iter().skip(up_to(input.len())).take(up_to(16)).copied().collect(),
            _ => vec![up_to(255) as u8],
        };
        let start = up_to(input.len());
        let end = input.len().min(start + up_to(2));
        input.splice(start..end, replacement);
    }
    input
}

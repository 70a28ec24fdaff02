//! Fuzz targets for the parsers that read input from outside. Each panics if its parser breaks a promise. `run.sh`
//! builds this program with libFuzzer, and selects a target with `FUZZ_TARGET`.

#![cfg_attr(libfuzzer, no_main)]

mod archive;
mod beam;
mod env;
mod external;
mod manifest;
mod pem;
mod proxy;
#[cfg(not(libfuzzer))]
mod replay;
mod spec;
mod terms;
mod token;

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(|| match std::env::var("FUZZ_TARGET").as_deref() {
    Ok("archive") => archive::check,
    Ok("beam") => beam::check,
    Ok("env") => env::check,
    Ok("external") => external::check,
    Ok("manifest") => manifest::check,
    Ok("pem") => pem::check,
    Ok("request") => proxy::check,
    Ok("spec") => spec::check,
    Ok("terms") => terms::check,
    Ok("token") => token::check,
    _ => panic!("set FUZZ_TARGET to the name of a target, or run `make test-all SUITES=fuzz`"),
});

#[cfg(libfuzzer)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));

#[cfg(not(libfuzzer))]
fn main() -> anyhow::Result<()> {
    replay::run(*TARGET)
}

/// Splits an input at each `<part>`. A target that adds the lengths itself lets the fuzzer insert and remove bytes.
fn parts(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    const SEPARATOR: &[u8] = b"<part>";
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let bytes = rest?;
        // Testing the first byte alone keeps libFuzzer from tracing a `memcmp` at every position.
        let end = (0..bytes.len()).find(|&at| bytes[at] == b'<' && bytes[at..].starts_with(SEPARATOR));
        rest = end.map(|end| &bytes[end + SEPARATOR.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    })
}

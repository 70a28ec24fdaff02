//! Advice about a VM's runtime system: its age and how it was compiled.

use super::Exposure;
use relupd_release::elf::{ElfFile, Finding};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const PROGRAMS: [&str; 3] = ["beam.smp", "erlexec", "epmd"];

/// A `beam.smp` with all its symbols is about 60 MB.
const LARGEST_PROGRAM: u64 = 256 << 20;

/// Each kind of hardening, with the compiler and linker flags that enable it.
const FLAGS: [(&str, &str, &str); 6] = [
    ("pie", "-fPIC", "-pie"),
    ("relro", "", "-Wl,-z,relro"),
    ("immediate-binding", "", "-Wl,-z,now"),
    ("stack-protector", "-fstack-protector-strong", ""),
    ("fortify", "-D_FORTIFY_SOURCE=2", ""),
    ("control-flow", "-fcf-protection=full", ""),
];

/// OTP 25 has ERTS 13.
const OTP_AHEAD_OF_ERTS: u32 = 12;

#[derive(Deserialize)]
struct OtpTable {
    as_of: String,
    supported: Vec<Patch>,
}

#[derive(Deserialize)]
struct Patch {
    otp: String,
    erts: String,
}

/// `programs` is `erts-VERSION/bin`. An error describes what could not be determined.
pub(super) fn advice(programs: &Path) -> Result<Vec<Exposure>, String> {
    let table = toml::from_str(include_str!("otp.toml")).map_err(|error| error.to_string())?;
    let erts = programs.iter().rev().find_map(|part| part.to_str()?.strip_prefix("erts-"));
    let erts = erts.ok_or_else(|| format!("no ERTS version in the path {}", programs.display()))?;
    let mut lacking = BTreeMap::<_, Vec<_>>::new();
    // A release may omit epmd.
    for name in PROGRAMS.into_iter().filter(|name| *name != "epmd" || programs.join(name).exists()) {
        let path = programs.join(name);
        lacking
            .entry(lacks(&path).ok_or_else(|| format!("cannot read executable {}", path.display()))?)
            .or_default()
            .push(name);
    }
    let soft =
        lacking.iter().filter(|(kinds, _)| !kinds.is_empty()).map(|(kinds, names)| unhardened(names, kinds));
    Ok(age(erts, &table).into_iter().chain(soft).collect())
}

/// `None` if the program cannot be read or parsed, which the caller reports.
fn lacks(path: &Path) -> Option<Vec<&'static str>> {
    path.metadata().ok().filter(|found| found.is_file() && found.len() <= LARGEST_PROGRAM)?;
    let findings = ElfFile::parse(&fs::read(path).ok()?).ok()?.hardening.findings();
    let lacked = findings.into_iter().filter(|(_, found)| *found == Finding::No).map(|(kind, _)| kind);
    Some(lacked.filter(|kind| cfg!(target_arch = "x86_64") || *kind != "control-flow").collect())
}

fn unhardened(programs: &[&str], kinds: &[&str]) -> Exposure {
    let (compiler, linker): (Vec<_>, Vec<_>) = FLAGS
        .iter()
        .filter(|(kind, ..)| kinds.contains(kind))
        .map(|(_, compiler, linker)| (*compiler, *linker))
        .unzip();
    let places = [(compiler, "CFLAGS and CXXFLAGS"), (linker, "LDFLAGS")].into_iter().filter_map(
        |(mut flags, place)| {
            flags.retain(|flag| !flag.is_empty());
            (!flags.is_empty()).then(|| format!("`{}` in {place}", flags.join(" ")))
        },
    );
    let remedy = format!("build OTP with {}", places.collect::<Vec<_>>().join(", and "));
    Exposure::new(
        "unhardened",
        format!("{}: built without this hardening: {}", programs.join(", "), kinds.join(", ")),
        remedy,
    )
}

fn age(erts: &str, OtpTable { as_of, supported }: &OtpTable) -> Option<Exposure> {
    let numbers =
        |version: &str| version.split('.').map(|part| part.parse().unwrap_or(0)).collect::<Vec<u32>>();
    let own = numbers(erts);
    let runs = format!("OTP {} (ERTS {erts})", own[0].saturating_add(OTP_AHEAD_OF_ERTS));
    let Some(patch) = supported.iter().find(|patch| numbers(&patch.erts)[0] >= own[0]) else {
        return Some(Exposure::new(
            "otp-unlisted",
            format!("{runs} is newer than relupd's list from {as_of}"),
            "upgrade relupd",
        ));
    };
    let (wanted, remedy) =
        (numbers(&patch.erts), format!("build the release with OTP {} or later", patch.otp));
    if own[0] < wanted[0] {
        return Some(Exposure::new(
            "otp-unsupported",
            format!("{runs} receives no upstream patches as of {as_of}"),
            remedy,
        ));
    }
    (own < wanted)
        .then(|| Exposure::new("otp-unpatched", format!("{runs} is missing patches as of {as_of}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let table =
            toml::from_str("as_of = 'today'\nsupported = [{ otp = '27.3', erts = '15.2.10' }]").unwrap();
        let codes = ["13.1.5", "15.2.9", "15.2.10", "15.2.10.1", "16.0"]
            .map(|erts| age(erts, &table).map(|found| found.code));
        assert_eq!(codes, [Some("otp-unsupported"), Some("otp-unpatched"), None, None, Some("otp-unlisted")]);
    }

    #[test]
    fn the_remedy_names_only_the_flags_that_are_missing() {
        assert_eq!(
            unhardened(&["epmd"], &["immediate-binding"]).remedy,
            "build OTP with `-Wl,-z,now` in LDFLAGS"
        );
    }
}

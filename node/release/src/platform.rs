//! The system that a release's runtime was built for.

use crate::elf::{ElfFile, HostLibraries};
use goblin::elf::header::{EM_AARCH64, EM_X86_64};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The only library that is judged. A release may bring any other one along.
const LIBC: &str = "libc.so.6";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Platform {
    MacOs,
    Windows,
    Elf(Box<ElfFile>),
}

impl Platform {
    /// Whether this file of a release shows its platform.
    #[must_use]
    pub fn is_shown_by(path: &str) -> bool {
        path.starts_with("erts-") && (path.ends_with("/bin/beam.smp") || path.ends_with("/bin/beam.smp.dll"))
    }

    /// `None` if the file is not a program of a known kind.
    #[must_use]
    pub fn of(program: &[u8]) -> Option<Self> {
        match program {
            [0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe, ..] => Some(Self::MacOs),
            [b'M', b'Z', ..] => Some(Self::Windows),
            _ => {
                let mut file = ElfFile::parse(program).ok()?;
                file.needed.retain(|name| name == LIBC);
                file.required_versions.retain(|name, _| name == LIBC);
                file.search.clear();
                Some(Self::Elf(Box::new(file)))
            }
        }
    }

    /// Why the runtime does not start on this host. Blocking.
    #[must_use]
    pub fn mismatch(&self) -> Option<String> {
        let own = std::env::consts::ARCH;
        let other =
            |system: &str| Some(format!("it was built for {system}, but this host runs Linux on {own}"));
        match self {
            Self::MacOs => other("macOS"),
            Self::Windows => other("Windows"),
            Self::Elf(file) => match (file.machine.number, file.machine.is_64) {
                (EM_X86_64, true) if own != "x86_64" => other("x86_64"),
                (EM_AARCH64, true) if own != "aarch64" => other("aarch64"),
                (EM_X86_64 | EM_AARCH64, true) if file.needed.iter().all(|name| name == LIBC) => {
                    HostLibraries::of_this_host().unmet(Path::new("/"), file).pop()
                }
                _ => other("another processor"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_for_this_host_fits() {
        let mismatch = |program: &[u8]| Platform::of(program).unwrap().mismatch();
        let mut program = std::fs::read("/bin/sh").unwrap();
        assert_eq!(mismatch(&program), None);
        let Some(Platform::Elf(mut newer)) = Platform::of(&program) else { panic!("not ELF") };
        newer.required_versions.entry(LIBC.to_owned()).or_default().insert("GLIBC_9.9".to_owned());
        assert_eq!(Platform::Elf(newer).mismatch().unwrap(), "libc.so.6 on this host lacks GLIBC_9.9");
        program[18] ^= (EM_X86_64 ^ EM_AARCH64) as u8;
        assert!(mismatch(&program).unwrap().starts_with("it was built for "));
        assert!(mismatch(&[0xcf, 0xfa, 0xed, 0xfe, 12]).unwrap().contains("macOS"));
    }
}

//! Recognizes native code for any system, and decides what a release's native files mean for this host.

use crate::elf::{ElfFile, HostLibraries, Machine, is_elf, read_binary};
use goblin::elf::header::{EI_OSABI, ELFOSABI_FREEBSD, ELFOSABI_NETBSD, ELFOSABI_OPENBSD, ELFOSABI_SOLARIS};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// Enough of a file's beginning for the headers of every format.
const HEAD: u64 = 4096;

/// A Java class starts like a fat Mach-O file, but has its version, at least this, in place of the number of builds.
const FIRST_JAVA_VERSION: u8 = 45;

/// The words with which packages distinguish the file names of their builds. A word may continue, as in `arm64`.
const PLATFORM_WORDS: &str = "aarch alpine amd64 android apple arm darwin freebsd glibc gnu i386 i686 linux mac musl \
                              netbsd openbsd osx powerpc ppc riscv s390 universal win x64 x86";

const OTHER_ARCHITECTURE: &str = "another architecture";

#[derive(Debug, PartialEq, Eq)]
pub enum NativeCode {
    /// For Linux, on any architecture.
    Elf(Box<ElfFile>),
    /// For the named system, and not parsed.
    Foreign(&'static str),
    /// It starts like an ELF file, but cannot be parsed as one.
    Corrupt,
    /// An ELF file that is too large to read.
    TooLarge,
    /// It is named like a shared library, but has no known format. It may be a Git LFS pointer or a failed download.
    Unknown,
}

impl NativeCode {
    /// `None` if the file is not native code. `own` is this host's architecture.
    pub fn read(path: &Path, own: Option<Machine>) -> io::Result<Option<Self>> {
        let mut head = Vec::new();
        File::open(path)?.take(HEAD).read_to_end(&mut head)?;
        if let Some(system) = other_system(&head) {
            return Ok(Some(Self::Foreign(system)));
        }
        if !is_elf(&head) {
            return Ok(is_library(path).then_some(Self::Unknown));
        }
        let Ok(machine) = Machine::of(head.as_slice()) else { return Ok(Some(Self::Corrupt)) };
        Ok(Some(match read_binary(path)?.map(|content| ElfFile::parse(&content)) {
            Some(Ok(file)) => Self::Elf(Box::new(file)),
            Some(Err(_)) | None if own.is_some_and(|own| own != machine) => Self::Foreign(OTHER_ARCHITECTURE),
            Some(Err(_)) => Self::Corrupt,
            None => Self::TooLarge,
        }))
    }
}

/// The operating system that a file starting like this was built for, unless that may be Linux.
fn other_system(head: &[u8]) -> Option<&'static str> {
    match head {
        [0xce | 0xcf, 0xfa, 0xed, 0xfe, ..] | [0xfe, 0xed, 0xfa, 0xce | 0xcf, ..] => Some("macOS"),
        [0xca, 0xfe, 0xba, 0xbe | 0xbf, 0, 0, 0, builds, ..] if *builds < FIRST_JAVA_VERSION => Some("macOS"),
        // Text can start with these letters too, so the signature that the header points to must match.
        [b'M', b'Z', ..] => {
            let offset = u32::from_le_bytes(head.get(0x3c..0x40)?.try_into().ok()?);
            head.get(usize::try_from(offset).ok()?..)?.starts_with(b"PE\0\0").then_some("Windows")
        }
        _ if is_elf(head) => match *head.get(EI_OSABI)? {
            ELFOSABI_FREEBSD => Some("FreeBSD"),
            ELFOSABI_NETBSD => Some("NetBSD"),
            ELFOSABI_OPENBSD => Some("OpenBSD"),
            ELFOSABI_SOLARIS => Some("Solaris"),
            _ => None,
        },
        _ => None,
    }
}

/// Whether a VM on Linux can be asked to load a file of this name.
fn is_library(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "so")
}

/// A program or shared object of a release.
#[derive(Debug)]
pub struct NativeFile {
    /// The directory name of the application that ships it; `None` for the runtime system.
    pub application: Option<String>,
    pub path: PathBuf,
    pub code: NativeCode,
}

impl NativeFile {
    /// What the builds of one library for several platforms have in common: their name, up to the platform.
    fn stem(&self) -> Vec<String> {
        let name = self.path.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_platform = |word: &str| PLATFORM_WORDS.split(' ').any(|known| word.starts_with(known));
        let words = name.split(|letter: char| !letter.is_ascii_alphanumeric());
        words.take_while(|word| !is_platform(word)).map(str::to_owned).collect()
    }

    /// The system that it was built for, if that is not this host's.
    fn foreign(&self, own: Option<Machine>, host: &mut HostLibraries) -> Option<&'static str> {
        match &self.code {
            NativeCode::Foreign(system) => Some(*system),
            NativeCode::Elf(file) if own.is_some_and(|own| own != file.machine) => Some(OTHER_ARCHITECTURE),
            NativeCode::Elf(file) => host.lacks_c_library(&self.path, file).then_some("another C library"),
            NativeCode::Corrupt | NativeCode::TooLarge | NativeCode::Unknown => None,
        }
    }
}

/// Why a release's native code cannot run, one sentence each.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Obstacles {
    /// The code cannot run on this host.
    pub failures: Vec<String>,
    /// The code cannot run here but may not have to, like device firmware, or it could not be checked.
    pub warnings: Vec<String>,
}

/// Judges the files of the release in `root`. Many packages ship builds for several platforms, so foreign code matters
/// only if there is no build for this host beside it.
pub fn obstacles(
    root: &Path,
    files: &[NativeFile],
    own: Option<Machine>,
    host: &mut HostLibraries,
) -> Obstacles {
    let judged: Vec<_> = files.iter().map(|file| (file, file.foreign(own, host))).collect();
    let served: BTreeSet<(&str, Vec<String>)> = judged
        .iter()
        .filter(|(file, foreign)| {
            foreign.is_none() && matches!(file.code, NativeCode::Elf(_) | NativeCode::TooLarge)
        })
        .filter_map(|(file, _)| Some((file.application.as_deref()?, file.stem())))
        .collect();
    // One NIF does not stand in for another. Other files, such as helper programs, often exist for one system only.
    let is_served = |file: &NativeFile| {
        served.iter().any(|(application, stem)| {
            file.application.as_deref() == Some(*application)
                && (!is_library(&file.path) || *stem == file.stem())
        })
    };
    let mut found = Obstacles::default();
    for (file, foreign) in judged {
        let name = file.path.strip_prefix(root).unwrap_or(&file.path).display();
        let is_runtime = file.application.is_none();
        match (&file.code, foreign) {
            (_, Some(_)) if is_served(file) => {}
            (NativeCode::Elf(elf), _) if own.is_none_or(|own| own == elf.machine) => {
                found
                    .failures
                    .extend(host.unmet(&file.path, elf).iter().map(|what| format!("{name}: {what}")));
            }
            (_, Some(system)) if is_runtime => found.failures.push(format!("{name} was built for {system}")),
            (_, Some(system)) => {
                found.warnings.push(format!("{name} is for {system}, and there is no build for this host"));
            }
            (NativeCode::Corrupt, None) if is_runtime || is_library(&file.path) => {
                found.failures.push(format!("{name} is truncated or corrupt"));
            }
            (NativeCode::Unknown, None) => found.warnings.push(format!("{name} is not a shared library")),
            (NativeCode::TooLarge, None) => found.warnings.push(format!("{name} is too large to be checked")),
            (_, None) => found.warnings.push(format!("{name} cannot be parsed, so it was not checked")),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const MACH_O: &[u8] = &[0xcf, 0xfa, 0xed, 0xfe, 12, 0, 0, 1];

    fn linux() -> Vec<u8> {
        fs::read("/bin/sh").unwrap()
    }

    fn linux_with(offset: usize, bytes: &[u8]) -> Vec<u8> {
        let mut program = linux();
        program[offset..offset + bytes.len()].copy_from_slice(bytes);
        program
    }

    /// Needs `libc.so`, as a build for musl does.
    fn musl() -> Vec<u8> {
        linux_with(linux().windows(10).position(|name| name == b"libc.so.6\0").unwrap(), b"libc.so\0")
    }

    fn windows() -> Vec<u8> {
        [b"MZ".as_slice(), &[0; 58], &[64, 0, 0, 0], b"PE\0\0"].concat()
    }

    /// Judges the files of one application. Names that start with `erts` belong to the runtime system.
    fn judge(files: &[(&str, Vec<u8>)]) -> Obstacles {
        let (root, own) = (tempfile::tempdir().unwrap(), Machine::of(linux().as_slice()).ok());
        let mut native = Vec::new();
        for (name, content) in files {
            let path = root.path().join(name);
            fs::write(&path, content).unwrap();
            let application = (!name.starts_with("erts")).then(|| "shop-1".to_owned());
            let code = NativeCode::read(&path, own).unwrap();
            native.extend(code.map(|code| NativeFile { application, path, code }));
        }
        obstacles(root.path(), &native, own, &mut HostLibraries::of_this_host())
    }

    #[test]
    fn code_for_another_system_is_reported_unless_there_is_a_build_for_this_host() {
        for (content, system) in [
            (MACH_O.to_vec(), "macOS"),
            (vec![0xfe, 0xed, 0xfa, 0xce], "macOS"),
            (vec![0xca, 0xfe, 0xba, 0xbe, 0, 0, 0, 2], "macOS"),
            (windows(), "Windows"),
            (linux_with(EI_OSABI, &[ELFOSABI_FREEBSD]), "FreeBSD"),
            // The machine number 243 is RISC-V.
            (linux_with(18, &243_u16.to_ne_bytes()), "another architecture"),
        ] {
            let warnings = vec![format!("nif.so is for {system}, and there is no build for this host")];
            assert_eq!(judge(&[("nif.so", content.clone())]), Obstacles { warnings, failures: Vec::new() });
            let in_runtime = judge(&[("erts-epmd", content.clone())]);
            assert_eq!(in_runtime.failures, [format!("erts-epmd was built for {system}")]);
            assert_eq!(judge(&[("nif-arm64.so", content), ("nif_linux.so", linux())]), Obstacles::default());
        }
    }

    #[test]
    fn a_build_for_another_c_library_fails_unless_there_is_one_for_this_host() {
        let alone = judge(&[("nif.so", musl())]);
        assert!(alone.failures.contains(&"nif.so: libc.so is not on this host".to_owned()), "{alone:?}");
        assert_eq!(judge(&[("nif-musl.so", musl()), ("nif-gnu.so", linux())]), Obstacles::default());
    }

    #[test]
    fn one_library_does_not_excuse_another() {
        let found = judge(&[("hash.so", linux()), ("image.so", MACH_O.to_vec()), ("helper.exe", windows())]);
        assert_eq!(found.warnings, ["image.so is for macOS, and there is no build for this host"]);
    }

    #[test]
    fn what_cannot_be_parsed_never_passes() {
        let whole = linux();
        for length in [4, 40, 64, whole.len() / 2] {
            let cut = whole[..length].to_vec();
            let found = judge(&[("good.so", linux()), ("nif.so", cut.clone()), ("tool", cut)]);
            assert_eq!(found.failures, ["nif.so is truncated or corrupt"]);
            assert_eq!(found.warnings, ["tool cannot be parsed, so it was not checked"]);
        }
        for content in ["", "version https://git-lfs.github.com/spec/v1\n"] {
            assert_eq!(judge(&[("nif.so", content.into())]).warnings, ["nif.so is not a shared library"]);
        }
    }

    #[test]
    fn files_that_only_start_like_native_code_are_ignored() {
        let class = vec![0xca, 0xfe, 0xba, 0xbe, 0, 0, 0, 52];
        let countries = "MZ,Mozambique\n".repeat(10).into_bytes();
        assert_eq!(judge(&[("Main.class", class), ("countries.csv", countries)]), Obstacles::default());
    }
}

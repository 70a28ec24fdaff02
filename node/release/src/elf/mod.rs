//! Inspects a release's executables and shared objects: what they need from a host, and how they were hardened.
//! [`HostLibraries`] and [`read_binary`] read files on this host.

mod hardening;

pub use hardening::{Finding, HARDENING_CHECKS, Hardening};

use goblin::elf::Elf;
use goblin::elf::header::{EI_CLASS, ELFCLASS64};
use goblin::elf::program_header::PT_LOAD;
use goblin::elf::section_header::SHN_UNDEF;
use goblin::elf::symver::VER_FLG_WEAK;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 4] = b"\x7fELF";

/// The metadata of an ELF file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElfFile {
    /// The processor that it was built for.
    pub machine: Machine,
    /// The loader of an executable.
    pub interpreter: Option<String>,
    /// The names of the shared objects that it needs.
    pub needed: BTreeSet<String>,
    /// The symbol versions that it needs, by the shared object that must define them.
    pub required_versions: BTreeMap<String, BTreeSet<String>>,
    /// The symbol versions that it defines itself.
    pub defined_versions: BTreeSet<String>,
    /// Additional directories for the loader to search, with `$ORIGIN` unexpanded.
    pub search: Vec<String>,
    /// Whether it exports `nif_init`, so that an Erlang module can load it as a NIF library.
    pub is_nif: bool,
    pub hardening: Hardening,
}

/// A processor architecture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Machine {
    /// `e_machine`, as `readelf` numbers them.
    pub number: u16,
    pub is_64: bool,
}

/// The length of a 64-bit ELF header.
const HEADER: usize = 64;

impl Machine {
    /// Reads only the header, because a program with debug information can be a hundred megabytes.
    pub fn of(file: impl Read) -> Result<Self, ElfError> {
        let mut header = Vec::with_capacity(HEADER);
        file.take(HEADER as u64).read_to_end(&mut header).map_err(|error| ElfError(error.into()))?;
        let header = Elf::parse_header(&header).map_err(ElfError)?;
        Ok(Self { number: header.e_machine, is_64: header.e_ident[EI_CLASS] == ELFCLASS64 })
    }
}

/// The file cannot be parsed as ELF.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("invalid ELF file")]
#[diagnostic(help("rebuild the release"))]
pub struct ElfError(#[source] goblin::error::Error);

#[must_use]
pub fn is_elf(content: &[u8]) -> bool {
    content.starts_with(MAGIC)
}

impl ElfFile {
    pub fn parse(content: &[u8]) -> Result<Self, ElfError> {
        let elf = Elf::parse(content).map_err(ElfError)?;
        // A truncated file without section headers parses, and then crashes the process that maps it.
        let mut loaded = elf.program_headers.iter().filter(|one| one.p_type == PT_LOAD && one.p_filesz > 0);
        if loaded.any(|one| one.p_offset.saturating_add(one.p_filesz) > content.len() as u64) {
            return Err(ElfError(goblin::error::Error::Malformed("a segment is truncated".to_owned())));
        }
        Ok(Self {
            machine: Machine { number: elf.header.e_machine, is_64: elf.is_64 },
            interpreter: elf.interpreter.map(str::to_owned),
            needed: elf.libraries.iter().map(|name| (*name).to_owned()).collect(),
            required_versions: required_versions(&elf),
            defined_versions: defined_versions(&elf),
            search: elf
                .runpaths
                .iter()
                .chain(&elf.rpaths)
                .flat_map(|list| list.split(':'))
                .map(str::to_owned)
                .collect(),
            is_nif: exports(&elf, "nif_init"),
            hardening: Hardening::of(&elf, content),
        })
    }
}

fn exports(elf: &Elf<'_>, name: &str) -> bool {
    let mut defined = elf.dynsyms.iter().filter(|symbol| symbol.st_shndx != SHN_UNDEF as usize);
    defined.any(|symbol| elf.dynstrtab.get_at(symbol.st_name) == Some(name))
}

fn required_versions(elf: &Elf<'_>) -> BTreeMap<String, BTreeSet<String>> {
    let mut required: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in elf.verneed.iter().flat_map(|section| section.iter()) {
        let Some(library) = elf.dynstrtab.get_at(file.vn_file) else { continue };
        let versions = required.entry(library.to_owned()).or_default();
        for version in file.iter().filter(|version| version.vna_flags & VER_FLG_WEAK == 0) {
            versions.extend(elf.dynstrtab.get_at(version.vna_name).map(str::to_owned));
        }
    }
    required
}

fn defined_versions(elf: &Elf<'_>) -> BTreeSet<String> {
    let definitions = elf.verdef.iter().flat_map(|section| section.iter());
    // The first name is the version's own; the others are its parent versions.
    let names = definitions.filter_map(|definition| definition.iter().next());
    names.filter_map(|name| elf.dynstrtab.get_at(name.vda_name)).map(str::to_owned).collect()
}

/// The loader's default directories.
const DEFAULT_DIRECTORIES: [&str; 4] = ["/lib64", "/usr/lib64", "/lib", "/usr/lib"];

/// The size limit for a binary, in bytes.
const MAX_BINARY: u64 = 256 << 20;

/// The length of the ELF identification: enough to tell whether a file is a binary.
const IDENT_LEN: usize = 16;

/// The nesting limit for `include` in `ld.so.conf`. One level is typical.
const MAX_INCLUDES: u32 = 4;

/// The shared objects of a host. Each file is read once.
#[derive(Debug)]
pub struct HostLibraries {
    directories: Vec<PathBuf>,
    read: BTreeMap<PathBuf, Option<ElfFile>>,
}

impl HostLibraries {
    /// Searches the directories of this host's `ld.so.conf`, then the loader's defaults.
    #[must_use]
    pub fn of_this_host() -> Self {
        let mut directories = configured(Path::new("/etc/ld.so.conf"), 0);
        directories.extend(DEFAULT_DIRECTORIES.map(PathBuf::from));
        Self::in_directories(directories)
    }

    /// Searches the directories of this `LD_LIBRARY_PATH` first.
    #[must_use]
    pub fn with_search_path(mut self, path: &str) -> Self {
        self.directories
            .splice(..0, path.split(':').map(PathBuf::from).filter(|directory| directory.is_absolute()));
        self
    }

    /// Searches only these directories.
    #[must_use]
    pub const fn in_directories(directories: Vec<PathBuf>) -> Self {
        Self { directories, read: BTreeMap::new() }
    }

    /// Lists the requirements of the binary at `path` that this host does not meet, one sentence each.
    pub fn unmet(&mut self, path: &Path, file: &ElfFile) -> Vec<String> {
        let mut unmet = BTreeSet::new();
        if let Some(interpreter) = file.interpreter.as_deref().filter(|loader| !Path::new(loader).exists()) {
            unmet.insert(format!("the loader {interpreter} is not on this host"));
        }
        let search = search_path(path, file);
        for name in &file.needed {
            let Some(library) = self.find(name, file.machine, &search) else {
                unmet.insert(format!("{name} is not on this host"));
                continue;
            };
            let wanted = file.required_versions.get(name).into_iter().flatten();
            let missing: Vec<&str> = wanted
                .filter(|version| !library.defined_versions.contains(*version))
                .map(String::as_str)
                .collect();
            if !missing.is_empty() {
                unmet.insert(format!("{name} on this host lacks {}", missing.join(", ")));
            }
        }
        unmet.into_iter().collect()
    }

    /// Whether the binary at `path` needs a C library that this host does not have, such as musl or Android's.
    pub fn lacks_c_library(&mut self, path: &Path, file: &ElfFile) -> bool {
        let search = search_path(path, file);
        let is_c_library = |name: &&String| name.starts_with("libc.so") || name.starts_with("libc.musl");
        file.needed.iter().filter(is_c_library).any(|name| self.find(name, file.machine, &search).is_none())
    }

    fn find(&mut self, name: &str, machine: Machine, search: &[PathBuf]) -> Option<&ElfFile> {
        let candidates: Vec<PathBuf> = match name.contains('/') {
            true => vec![PathBuf::from(name)],
            false => search.iter().chain(&self.directories).map(|directory| directory.join(name)).collect(),
        };
        let found = candidates
            .into_iter()
            .find(|path| self.read(path).is_some_and(|library| library.machine == machine))?;
        self.read(&found)
    }

    /// `None` if the file cannot be read or parsed. The loader could not use it either.
    fn read(&mut self, path: &Path) -> Option<&ElfFile> {
        let read = self.read.entry(path.to_owned()).or_insert_with(|| {
            read_binary(path).ok().flatten().and_then(|content| ElfFile::parse(&content).ok())
        });
        read.as_ref()
    }
}

/// Reads a file if it is an ELF binary of a plausible size. A release can refer to any path, including a device, a
/// pipe or a huge file.
pub fn read_binary(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > MAX_BINARY {
        return Ok(None);
    }
    let mut file = fs::File::open(path)?;
    let mut content = Vec::new();
    file.by_ref().take(IDENT_LEN as u64).read_to_end(&mut content)?;
    if content.len() < IDENT_LEN || !is_elf(&content) {
        return Ok(None);
    }
    file.read_to_end(&mut content)?;
    Ok(Some(content))
}

/// The directories that the binary itself lists, with `$ORIGIN` replaced by its own directory.
fn search_path(path: &Path, file: &ElfFile) -> Vec<PathBuf> {
    let origin = path.parent().unwrap_or(Path::new("/")).to_string_lossy();
    let expand = |text: &String| text.replace("$ORIGIN", &origin).replace("${ORIGIN}", &origin);
    file.search.iter().map(expand).map(PathBuf::from).collect()
}

/// The directories that `ld.so.conf` lists. Comments and paths may be in any encoding. A file that cannot be read
/// lists none, so its libraries are reported as missing.
fn configured(path: &Path, depth: u32) -> Vec<PathBuf> {
    let Ok(text) = fs::read(path) else { return Vec::new() };
    let as_path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes.trim_ascii()));
    let mut directories = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        let line = line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
        match line.strip_prefix(b"include ") {
            Some(pattern) if depth < MAX_INCLUDES => {
                for file in matching(&as_path(pattern)) {
                    directories.extend(configured(&file, depth + 1));
                }
            }
            Some(_) => {}
            None if line.starts_with(b"/") => directories.push(as_path(line)),
            None => {}
        }
    }
    directories
}

/// The files that match a pattern like `/etc/ld.so.conf.d/*.conf`, the only kind that distributions use.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let name = pattern.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let Some((before, after)) = name.split_once('*') else { return vec![pattern.to_owned()] };
    let entries = fs::read_dir(pattern.parent().unwrap_or(Path::new("/"))).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|path| {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            name.starts_with(before) && name.ends_with(after)
        })
        .collect();
    files.sort();
    files
}

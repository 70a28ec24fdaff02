//! The modules of a release, parsed on demand and only as far as needed.

use crate::beam::dependence::{Context, Dependence};
use crate::beam::noise::Noise;
use crate::beam::{
    self, Beam, BeamError, Bodies, Calls, Digests, FunctionId, Interface, Records, Symbols, Texts,
};
use crate::releases::build::BuildInfo;
use relupd_release::ids::{ApplicationName, Digest};
use relupd_release::info::{ReleaseError, ReleaseInfo, content};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

/// The applications of OTP and Elixir. A derived upgrade never changes them.
pub const PLATFORM: [&str; 42] = [
    "asn1",
    "common_test",
    "compiler",
    "crypto",
    "debugger",
    "dialyzer",
    "diameter",
    "edoc",
    "eex",
    "eldap",
    "elixir",
    "erl_docgen",
    "erl_interface",
    "erts",
    "et",
    "eunit",
    "ex_unit",
    "ftp",
    "iex",
    "inets",
    "jinterface",
    "kernel",
    "logger",
    "megaco",
    "mix",
    "mnesia",
    "observer",
    "odbc",
    "os_mon",
    "parsetools",
    "public_key",
    "reltool",
    "runtime_tools",
    "sasl",
    "snmp",
    "ssh",
    "ssl",
    "stdlib",
    "syntax_tools",
    "tftp",
    "tools",
    "xmerl",
];

/// The files of this many modules are in memory at once.
const READ_AHEAD: usize = 256;

#[must_use]
pub fn is_platform(application: &str) -> bool {
    PLATFORM.contains(&application)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    Added,
    Removed,
    Changed,
}

impl ChangeKind {
    pub(crate) fn between<T>([before, after]: [Option<T>; 2]) -> Self {
        match (before, after) {
            (None, _) => Self::Added,
            (Some(_), None) => Self::Removed,
            (Some(_), Some(_)) => Self::Changed,
        }
    }
}

/// One of the two releases to compare.
#[derive(Clone, Copy, Debug)]
pub struct Release<'r> {
    pub manifest: &'r Manifest,
    pub build: &'r BuildInfo,
}

/// Returns an entry's content, verified against its manifest.
pub type ReadEntry<'r> = &'r mut dyn FnMut(&ManifestEntry) -> io::Result<Vec<u8>>;

type Cache<T> = RefCell<FxHashMap<Digest, Option<Rc<T>>>>;

/// Reads the files of both releases. Most modules are the same in both, so results are cached by content.
pub(crate) struct Files<'r> {
    read: RefCell<ReadEntry<'r>>,
    digests: Cache<Digests>,
    texts: Cache<Texts>,
    interfaces: Cache<Interface>,
    calls: Cache<Calls>,
    pub(crate) symbols: RefCell<Symbols>,
    bodies: Cache<Bodies>,
    dependences: Cache<Vec<Dependence>>,
    unreadable: RefCell<BTreeSet<String>>,
}

impl<'r> Files<'r> {
    pub(crate) fn new(read: ReadEntry<'r>) -> Self {
        Self {
            read: RefCell::new(read),
            digests: RefCell::default(),
            texts: RefCell::default(),
            interfaces: RefCell::default(),
            calls: RefCell::default(),
            symbols: RefCell::default(),
            bodies: RefCell::default(),
            dependences: RefCell::default(),
            unreadable: RefCell::default(),
        }
    }

    /// The modules that were needed so far and could not be parsed.
    pub(crate) fn unreadable(&self) -> BTreeSet<String> {
        self.unreadable.borrow().clone()
    }

    pub(crate) fn content(&self, entry: &ManifestEntry) -> Result<Vec<u8>, ReleaseError> {
        (self.read.borrow_mut())(entry)
            .map_err(|source| ReleaseError::Content { path: entry.path.to_string(), source })
    }

    /// `None` if there is no such module, or if it cannot be parsed.
    pub(crate) fn beam(&self, entry: Option<&ManifestEntry>) -> Result<Option<Beam>, ReleaseError> {
        Ok(entry.map(|entry| self.content(entry)).transpose()?.and_then(|content| Beam::parse(&content).ok()))
    }
}

/// Whether both releases have a file with the same content, or neither has it. Permissions are ignored.
pub(crate) fn same(entries: [Option<&ManifestEntry>; 2]) -> bool {
    match entries.map(|entry| entry.map(|entry| &entry.kind)) {
        [Some(EntryKind::File { digest, .. }), Some(EntryKind::File { digest: other, .. })] => {
            digest == other
        }
        [one, other] => one == other,
    }
}

pub(crate) struct ModuleFile<'r> {
    /// `None` for a consolidated protocol.
    pub(crate) application: Option<ApplicationName>,
    pub(crate) entry: &'r ManifestEntry,
    pub(crate) digest: Digest,
}

pub(crate) struct Program<'p, 'r> {
    pub(crate) manifest: &'p Manifest,
    pub(crate) info: ReleaseInfo,
    /// Without the modules of OTP and Elixir.
    pub(crate) modules: BTreeMap<&'p str, ModuleFile<'p>>,
    pub(crate) files: &'p Files<'r>,
    pub(crate) build: &'p BuildInfo,
}

impl<'p, 'r> Program<'p, 'r> {
    pub(crate) fn open(
        Release { manifest, build }: Release<'p>,
        files: &'p Files<'r>,
    ) -> Result<Self, ReleaseError> {
        let info = ReleaseInfo::extract(manifest, &mut **files.read.borrow_mut())?;
        let own = info.applications.iter().filter(|one| !is_platform(one.name.as_str()));
        let libraries = own.map(|one| (format!("lib/{one}/ebin/"), Some(one.name.clone())));
        // Consolidated protocols come first in the code path, so they replace the modules of the same name.
        let protocols = (manifest.own_path("consolidated/"), None);
        let mut modules = BTreeMap::new();
        for (directory, application) in libraries.chain([protocols]) {
            for (name, entry) in manifest.below(&directory) {
                if let (Some(module), EntryKind::File { digest, .. }) =
                    (name.strip_suffix(".beam"), &entry.kind)
                {
                    modules.insert(
                        module,
                        ModuleFile { application: application.clone(), entry, digest: *digest },
                    );
                }
            }
        }
        Ok(Self { manifest, info, modules, files, build })
    }

    pub(crate) fn noise(&self) -> Noise<'p> {
        Noise { build_directory: self.build.directory.as_deref(), ..Noise::default() }
    }

    /// The content of the file at `path`, if there is one.
    pub(crate) fn file(&self, path: &str) -> Result<Option<Vec<u8>>, ReleaseError> {
        content(self.manifest, path, &mut *self.files.read.borrow_mut())
    }

    /// A file in the release's own directory, `releases/VSN`.
    pub(crate) fn own_file(&self, name: &str) -> Result<Option<Vec<u8>>, ReleaseError> {
        self.file(&self.manifest.own_path(name))
    }

    /// The file of a module in any application, including those of OTP and Elixir.
    pub(crate) fn library_file(&self, module: &str) -> Option<(&ApplicationName, &'p ManifestEntry)> {
        let mut applications = self.info.applications.iter();
        applications
            .find_map(|one| Some((&one.name, self.manifest.entry(&format!("lib/{one}/ebin/{module}.beam"))?)))
    }

    /// That file, if it can be parsed.
    pub(crate) fn beam(&self, module: &str) -> Result<Option<Beam>, ReleaseError> {
        self.files.beam(self.library_file(module).map(|(_, entry)| entry))
    }

    pub(crate) fn digests(&self, module: &str) -> Result<Option<Rc<Digests>>, ReleaseError> {
        self.parsed(&self.files.digests, module, |content| beam::digests(content, self.noise()))
    }

    pub(crate) fn texts(&self, module: &str) -> Result<Option<Rc<Texts>>, ReleaseError> {
        self.parsed(&self.files.texts, module, beam::texts)
    }

    pub(crate) fn interface(&self, module: &str) -> Result<Option<Rc<Interface>>, ReleaseError> {
        self.parsed(&self.files.interfaces, module, beam::interface)
    }

    pub(crate) fn calls(&self, module: &str) -> Result<Rc<Calls>, ReleaseError> {
        let parse = |content: &[u8]| beam::calls(content, &mut self.files.symbols.borrow_mut());
        Ok(self.parsed(&self.files.calls, module, parse)?.unwrap_or_default())
    }

    /// Fills the caches of `interface` and `calls` for these applications, which is faster than one module at a time.
    pub(crate) fn read_ahead(&self, applications: &BTreeSet<&ApplicationName>) -> Result<(), ReleaseError> {
        let is_wanted = |file: &&ModuleFile<'_>| {
            file.application.as_ref().is_some_and(|one| applications.contains(one))
                && !self.files.calls.borrow().contains_key(&file.digest)
        };
        for files in Vec::from_iter(self.modules.values().filter(is_wanted)).chunks(READ_AHEAD) {
            let contents =
                files.iter().map(|file| self.files.content(file.entry)).collect::<Result<Vec<_>, _>>()?;
            for (file, outline) in
                files.iter().zip(beam::outlines(&contents, &mut self.files.symbols.borrow_mut()))
            {
                let Some((interface, calls)) = outline else { continue };
                self.files.interfaces.borrow_mut().insert(file.digest, Some(Rc::new(interface)));
                self.files.calls.borrow_mut().insert(file.digest, Some(Rc::new(calls)));
            }
        }
        Ok(())
    }

    /// The functions of a module that call one that `is_wanted` selects.
    pub(crate) fn callers_in(
        &self,
        module: &str,
        is_wanted: impl Fn(&FunctionId) -> bool,
    ) -> Result<BTreeSet<FunctionId>, ReleaseError> {
        let (calls, symbols) = (self.calls(module)?, self.files.symbols.borrow());
        let callers = calls
            .callees
            .iter()
            .filter(|(_, callees)| callees.iter().any(|one| is_wanted(&symbols.id(*one))));
        Ok(callers.map(|(caller, _)| symbols.id(*caller)).collect())
    }

    /// The functions of a module in which a special process takes system messages.
    pub(crate) fn system_loops(&self, module: &str) -> Result<BTreeSet<FunctionId>, ReleaseError> {
        if !self.interface(module)?.is_some_and(|interface| interface.calls("sys", "handle_system_msg")) {
            return Ok(BTreeSet::new());
        }
        self.callers_in(module, |callee| callee.module == "sys" && callee.is("handle_system_msg", 6))
    }

    /// Empty if the release has no such module.
    pub(crate) fn bodies(&self, module: &str) -> Result<Rc<Bodies>, ReleaseError> {
        Ok(self
            .parsed(&self.files.bodies, module, |content| beam::bodies(content, self.noise()))?
            .unwrap_or_default())
    }

    /// Empty if the release has no such module. The result is cached for both releases, so it depends on both.
    pub(crate) fn dependences(
        &self,
        module: &str,
        other: &Self,
    ) -> Result<Rc<Vec<Dependence>>, ReleaseError> {
        let is_same = same([self, other].map(|one| one.modules.get(module).map(|file| file.entry)));
        let context = Context {
            is_module: &|name| self.modules.contains_key(name) || other.modules.contains_key(name),
            noise: (!is_same).then(|| self.noise()),
        };
        let parse = |content: &[u8]| beam::dependences(content, context);
        Ok(self.parsed(&self.files.dependences, module, parse)?.unwrap_or_default())
    }

    pub(crate) fn application(&self, module: &str) -> Option<&ApplicationName> {
        self.modules.get(module)?.application.as_ref()
    }

    /// The result of `parse` for a module's file. `None` if there is no such module, or if it cannot be parsed.
    pub(crate) fn read<T>(
        &self,
        module: &str,
        parse: impl FnOnce(&[u8]) -> Result<T, BeamError>,
    ) -> Result<Option<T>, ReleaseError> {
        let content = self.modules.get(module).map(|file| self.files.content(file.entry)).transpose()?;
        Ok(content.and_then(|content| parse(&content).ok()))
    }

    /// `None` if the module is stripped, and its build directory was not available.
    pub(crate) fn records(&self, module: &str) -> Result<Option<Records>, ReleaseError> {
        match (self.build.records.get(module), self.modules.get(module)) {
            (Some(records), _) => Ok(Some(records.clone())),
            (None, Some(file)) => Ok(beam::records(&self.files.content(file.entry)?)),
            (None, None) => Ok(None),
        }
    }

    fn parsed<T>(
        &self,
        cache: &Cache<T>,
        module: &str,
        parse: impl FnOnce(&[u8]) -> Result<T, BeamError>,
    ) -> Result<Option<Rc<T>>, ReleaseError> {
        let Some(file) = self.modules.get(module) else { return Ok(None) };
        if let Some(known) = cache.borrow().get(&file.digest) {
            return Ok(known.clone());
        }
        let parsed = parse(&self.files.content(file.entry)?).ok().map(Rc::new);
        if parsed.is_none() {
            self.files.unreadable.borrow_mut().insert(module.to_owned());
        }
        cache.borrow_mut().insert(file.digest, parsed.clone());
        Ok(parsed)
    }
}

//! One release as the rules see it: its modules, parsed on demand and only as far as needed.

use super::build::BuildInfo;
use super::files::{Files, ParsedModule, have_same_content};
use crate::beam::{
    self, Beam, BeamError, Bodies, Calls, Context, Digests, Interface, Name, Noise, Records, Symbol, Texts,
    Trace,
};
use crate::libraries::{CallSet, LIBRARIES, is_platform};
use relupd_release::function::FunctionId;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_release::terms::Term;
use relupd_release::{ApplicationName, ReleaseInfo};
use rustc_hash::FxHashMap;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The files of this many modules are in memory at once.
const READ_AHEAD: usize = 256;

/// One of the two releases to compare.
#[derive(Clone, Copy, Debug)]
pub struct Release<'r> {
    pub manifest: &'r Manifest,
    pub build: &'r BuildInfo,
}

/// The release that runs, and the one that replaces it. In a rollback, `from` is the newer one.
#[derive(Clone, Copy)]
pub(crate) struct Programs<'a> {
    pub(crate) from: &'a Program<'a>,
    pub(crate) to: &'a Program<'a>,
}

impl<'a> Programs<'a> {
    pub(crate) const fn both(self) -> [&'a Program<'a>; 2] {
        [self.from, self.to]
    }

    pub(crate) const fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    /// The traces of a module's functions in `from`. They depend on both releases, because a name in the code counts as a
    /// module if either has one.
    pub(crate) fn traces(self, module: &str) -> &'a [Trace] {
        let is_unchanged = have_same_content(self.both().map(|program| program.module_file(module)));
        let context = Context {
            is_module: &|name| self.from.has_module(name) || self.to.has_module(name),
            noise: if is_unchanged { None } else { Some(self.from.noise()) },
        };
        let traces = self.from.cached(module, |parsed| &parsed.traces, |file| beam::traces(file, context));
        traces.map_or(&[], Vec::as_slice)
    }
}

struct Module<'a> {
    name: &'a str,
    /// `None` for a consolidated protocol.
    application: Option<ApplicationName>,
    file: &'a ManifestEntry,
    parsed: Rc<ParsedModule>,
}

/// The modules of OTP and Elixir are not part of a program, unless a method says so.
///
/// A module that is missing or cannot be parsed has no calls and no bodies. [`Program::unparsable_modules`] lists the
/// latter, and each of them is a reason to restart.
pub(crate) struct Program<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) info: ReleaseInfo,
    pub(crate) build: &'a BuildInfo,
    files: &'a Files<'a>,
    /// The modules, in the order of their names.
    modules: Vec<Module<'a>>,
    index_by_name: FxHashMap<&'a str, usize>,
    index_by_number: FxHashMap<Name, usize>,
    no_interface: Interface,
    no_calls: Calls,
    no_bodies: Bodies,
}

impl<'a> Program<'a> {
    pub(super) fn new(
        Release { manifest, build }: Release<'a>,
        info: ReleaseInfo,
        files: &'a Files<'a>,
    ) -> Self {
        let applications = info.applications.iter().filter(|one| !is_platform(one.name.as_str()));
        let libraries = applications.map(|one| (format!("lib/{one}/ebin/"), Some(one.name.clone())));
        // Consolidated protocols come first in the code path, so they replace the modules of the same name.
        let protocols = (manifest.own_path("consolidated/"), None);
        let mut by_name = BTreeMap::new();
        for (directory, application) in libraries.chain([protocols]) {
            for (file_name, file) in manifest.below(&directory) {
                if let Some(name) = file_name.strip_suffix(".beam")
                    && let EntryKind::File { digest, .. } = file.kind
                {
                    let parsed = files.parsed_module(digest);
                    by_name.insert(name, Module { name, application: application.clone(), file, parsed });
                }
            }
        }
        let modules = Vec::from_iter(by_name.into_values());
        let names = || modules.iter().map(|module| module.name);
        Self {
            index_by_name: names().zip(0..).collect(),
            index_by_number: names().map(|name| files.symbols.borrow_mut().name(name)).zip(0..).collect(),
            manifest,
            info,
            build,
            files,
            modules,
            no_interface: Interface::default(),
            no_calls: Calls::default(),
            no_bodies: Bodies::default(),
        }
    }

    pub(crate) fn noise(&self) -> Noise<'a> {
        Noise { build_directory: self.build.directory.as_deref(), ..Noise::default() }
    }
}

/// Files.
impl<'a> Program<'a> {
    pub(crate) fn content(&self, entry: &ManifestEntry) -> Vec<u8> {
        self.files.content(entry)
    }

    /// The content of the file at `path`, if there is one.
    pub(crate) fn file(&self, path: &str) -> Option<Vec<u8>> {
        self.files.text_file(self.manifest, path)
    }

    /// A file in the release's own directory, `releases/VSN`.
    pub(crate) fn own_file(&self, name: &str) -> Option<Vec<u8>> {
        self.file(&self.manifest.own_path(name))
    }

    pub(crate) fn has_application(&self, name: &str) -> bool {
        self.info.applications.iter().any(|application| application.name.as_str() == name)
    }

    /// The application and the file of a module, which may also be one of OTP or Elixir.
    pub(crate) fn library_file(&self, module: &str) -> Option<(&ApplicationName, &'a ManifestEntry)> {
        self.info.applications.iter().find_map(|application| {
            let file = self.manifest.entry(&format!("lib/{application}/ebin/{module}.beam"))?;
            Some((&application.name, file))
        })
    }

    /// That file, if it exists and can be parsed.
    pub(crate) fn library_beam(&self, module: &str) -> Option<Beam> {
        let (_, file) = self.library_file(module)?;
        self.parse_beam(file)
    }

    /// `None` if the file cannot be parsed.
    pub(crate) fn parse_beam(&self, file: &ManifestEntry) -> Option<Beam> {
        Beam::parse(&self.content(file)).ok()
    }
}

/// Modules.
impl<'a> Program<'a> {
    pub(crate) fn module_names(&self) -> impl Iterator<Item = &'a str> {
        self.modules.iter().map(|module| module.name)
    }

    pub(crate) fn has_module(&self, module: &str) -> bool {
        self.index_by_name.contains_key(module)
    }

    pub(crate) fn module_file(&self, module: &str) -> Option<&'a ManifestEntry> {
        Some(self.module(module)?.file)
    }

    /// `None` for a consolidated protocol too.
    pub(crate) fn application(&self, module: &str) -> Option<&ApplicationName> {
        self.module(module)?.application.as_ref()
    }

    /// Whether `libraries.toml` says what calls to this module do, so that its code need not be followed.
    pub(crate) fn is_listed(&self, module: &str) -> bool {
        LIBRARIES.effects.of_module(self.application(module), module).is_some()
    }

    /// The interface of every module that can be parsed, with the module's name.
    pub(crate) fn interfaces(&self) -> impl Iterator<Item = (&'a str, &Interface)> {
        self.module_names().filter_map(|name| Some((name, self.interface(name)?)))
    }

    pub(crate) fn interface(&self, module: &str) -> Option<&Interface> {
        self.parsed_interface(self.module(module)?)
    }

    pub(crate) fn digests(&self, module: &str) -> Option<&Digests> {
        self.cached(module, |parsed| &parsed.digests, |file| beam::digests(file, self.noise()))
    }

    pub(crate) fn texts(&self, module: &str) -> Option<&Texts> {
        self.cached(module, |parsed| &parsed.texts, beam::texts)
    }

    pub(crate) fn calls(&self, module: &str) -> &Calls {
        self.module(module).and_then(|module| self.parsed_calls(module)).unwrap_or(&self.no_calls)
    }

    pub(crate) fn bodies(&self, module: &str) -> &Bodies {
        let parse = |file: &[u8]| beam::bodies(file, self.noise());
        self.cached(module, |parsed| &parsed.bodies, parse).unwrap_or(&self.no_bodies)
    }

    /// The constant terms of a module. They are decoded on every call.
    pub(crate) fn literals(&self, module: &str) -> Vec<Term> {
        self.parse_module(module, beam::literals).unwrap_or_default()
    }

    /// `None` if the module is stripped, and its build directory was not available.
    pub(crate) fn records(&self, module: &str) -> Option<Records> {
        match self.build.records.get(module) {
            Some(records) => Some(records.clone()),
            None => self.parse_module(module, beam::records)?,
        }
    }

    /// Applies `parse` to a module's file, without keeping the result.
    pub(crate) fn parse_module<T>(
        &self,
        module: &str,
        parse: impl FnOnce(&[u8]) -> Result<T, BeamError>,
    ) -> Option<T> {
        let result = parse(&self.content(self.module_file(module)?));
        if result.is_err() {
            self.files.unparsable.borrow_mut().insert(module.to_owned());
        }
        result.ok()
    }

    /// The modules of either release that were needed so far, and could not be parsed.
    pub(crate) fn unparsable_modules(&self) -> BTreeSet<String> {
        self.files.unparsable.borrow().clone()
    }

    /// Parses the interfaces and calls of these applications together, which is faster than one module at a time.
    pub(crate) fn read_ahead(&self, applications: &BTreeSet<&ApplicationName>) {
        let is_wanted = |module: &&Module<'_>| {
            module.application.as_ref().is_some_and(|application| applications.contains(application))
                && module.parsed.calls.get().is_none()
        };
        for modules in Vec::from_iter(self.modules.iter().filter(is_wanted)).chunks(READ_AHEAD) {
            let contents = Vec::from_iter(modules.iter().map(|module| self.content(module.file)));
            let outlines = beam::outlines(&contents, &mut self.files.symbols.borrow_mut());
            for (module, outline) in modules.iter().zip(outlines) {
                // A module that cannot be parsed is reported when a rule needs it.
                let Ok(outline) = outline else { continue };
                module.parsed.interface.get_or_init(|| Some(outline.interface));
                module.parsed.calls.get_or_init(|| Some(outline.calls));
            }
        }
    }

    fn module(&self, name: &str) -> Option<&Module<'a>> {
        Some(&self.modules[*self.index_by_name.get(name)?])
    }

    fn parsed_interface<'m>(&self, module: &'m Module<'_>) -> Option<&'m Interface> {
        module.parsed.interface.get_or_init(|| self.parse_module(module.name, beam::interface)).as_ref()
    }

    fn parsed_calls<'m>(&self, module: &'m Module<'_>) -> Option<&'m Calls> {
        let parse = |file: &[u8]| beam::calls(file, &mut self.files.symbols.borrow_mut());
        module.parsed.calls.get_or_init(|| self.parse_module(module.name, parse)).as_ref()
    }

    fn cached<T>(
        &self,
        module: &str,
        cell: impl FnOnce(&ParsedModule) -> &OnceCell<Option<T>>,
        parse: impl FnOnce(&[u8]) -> Result<T, BeamError>,
    ) -> Option<&T> {
        cell(&self.module(module)?.parsed).get_or_init(|| self.parse_module(module, parse)).as_ref()
    }
}

/// Functions. Both releases share one numbering.
impl<'a> Program<'a> {
    pub(crate) fn symbol(&self, function: &FunctionId) -> Symbol {
        self.files.symbols.borrow_mut().symbol(&function.module, &function.name, function.arity)
    }

    pub(crate) fn function(&self, symbol: Symbol) -> FunctionId {
        self.files.symbols.borrow().id(symbol)
    }

    pub(crate) fn name(&self, text: &str) -> Name {
        self.files.symbols.borrow_mut().name(text)
    }

    pub(crate) fn differ_only_in_arity(&self, one: Symbol, other: Symbol) -> bool {
        self.files.symbols.borrow().differ_only_in_arity(one, other)
    }

    pub(crate) fn exported_symbols(&self, interface: &Interface) -> Vec<Symbol> {
        interface.exported_symbols(&mut self.files.symbols.borrow_mut())
    }

    pub(crate) fn module_number(&self, function: Symbol) -> Name {
        self.files.symbols.borrow().module_of(function)
    }

    /// The name of a function's module, if this program has that module.
    pub(crate) fn module_of(&self, function: Symbol) -> Option<&'a str> {
        Some(self.module_with(function)?.name)
    }

    /// The interface of a function's module. It is empty if this program has no such module.
    pub(crate) fn interface_of(&self, function: Symbol) -> &Interface {
        self.module_with(function)
            .and_then(|module| self.parsed_interface(module))
            .unwrap_or(&self.no_interface)
    }

    /// The calls of a function's module.
    pub(crate) fn calls_of(&self, function: Symbol) -> &Calls {
        self.module_with(function).and_then(|module| self.parsed_calls(module)).unwrap_or(&self.no_calls)
    }

    pub(crate) fn are_in_one_application(&self, one: Symbol, other: Symbol) -> bool {
        let application = |function| self.module_with(function).map(|module| &module.application);
        application(one) == application(other)
    }

    fn module_with(&self, function: Symbol) -> Option<&Module<'a>> {
        Some(&self.modules[*self.index_by_number.get(&self.module_number(function))?])
    }

    /// The functions that this one calls directly.
    pub(crate) fn callees(&self, function: Symbol) -> impl Iterator<Item = FunctionId> {
        self.calls_of(function).callees_of(function).map(|callee| self.function(callee))
    }

    /// The functions of a module that directly call one that `is_wanted` selects.
    pub(crate) fn callers_in(
        &self,
        module: &str,
        is_wanted: impl Fn(&FunctionId) -> bool,
    ) -> BTreeSet<FunctionId> {
        let mut callers = BTreeSet::new();
        for (caller, callees) in &self.calls(module).callees {
            if callees.iter().any(|callee| is_wanted(&self.function(*callee))) {
                callers.insert(self.function(*caller));
            }
        }
        callers
    }

    /// The functions of a module that make one of these calls to another module. The module is only decoded if it imports
    /// one, so use [`Self::callers_in`] if the callee may be local.
    pub(crate) fn functions_calling(&self, module: &str, calls: &CallSet) -> BTreeSet<FunctionId> {
        if !self.interface(module).is_some_and(|interface| interface.calls_one_of(calls)) {
            return BTreeSet::new();
        }
        self.callers_in(module, |callee| calls.contains(callee))
    }
}

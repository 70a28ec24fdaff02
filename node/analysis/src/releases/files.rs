//! Reads the files of both releases, and keeps what was parsed from them.

use crate::beam::{Bodies, Calls, Digests, Interface, Symbols, Texts, Trace};
use relupd_release::Digest;
use relupd_release::info::{self, ReleaseError};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use rustc_hash::FxHashMap;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

/// Returns an entry's content, verified against its manifest.
pub type ReadEntry<'r> = &'r mut dyn FnMut(&ManifestEntry) -> io::Result<Vec<u8>>;

pub(super) struct Files<'a> {
    read: &'a dyn Fn(&ManifestEntry) -> io::Result<Vec<u8>>,
    first_failure: RefCell<Option<ReleaseError>>,
    /// Most modules are the same in both releases, so they are parsed once for each content.
    parsed: RefCell<FxHashMap<Digest, Rc<ParsedModule>>>,
    /// The modules that were needed so far, and could not be parsed.
    pub(super) unparsable: RefCell<BTreeSet<String>>,
    pub(super) symbols: RefCell<Symbols>,
}

/// What has been read from one `.beam` file so far. A cell holds `None` if the file cannot be parsed that far.
#[derive(Default)]
pub(super) struct ParsedModule {
    pub(super) digests: OnceCell<Option<Digests>>,
    pub(super) texts: OnceCell<Option<Texts>>,
    pub(super) interface: OnceCell<Option<Interface>>,
    pub(super) calls: OnceCell<Option<Calls>>,
    pub(super) bodies: OnceCell<Option<Bodies>>,
    pub(super) traces: OnceCell<Option<Vec<Trace>>>,
}

impl<'a> Files<'a> {
    pub(super) fn new(read: &'a dyn Fn(&ManifestEntry) -> io::Result<Vec<u8>>) -> Self {
        Self {
            read,
            first_failure: RefCell::default(),
            parsed: RefCell::default(),
            unparsable: RefCell::default(),
            symbols: RefCell::default(),
        }
    }

    pub(super) fn parsed_module(&self, content: Digest) -> Rc<ParsedModule> {
        Rc::clone(self.parsed.borrow_mut().entry(content).or_default())
    }

    pub(super) fn content(&self, entry: &ManifestEntry) -> Vec<u8> {
        let path = || entry.path.to_string();
        self.unless_failed(|| {
            (self.read)(entry).map_err(|source| ReleaseError::Content { path: path(), source })
        })
    }

    /// The content of a file of Erlang terms or a script. `None` if the release has no file at this path.
    pub(super) fn text_file(&self, manifest: &Manifest, path: &str) -> Option<Vec<u8>> {
        self.unless_failed(|| info::content(manifest, path, &mut |entry| (self.read)(entry)))
    }

    pub(super) fn take_failure(&self) -> Option<ReleaseError> {
        self.first_failure.take()
    }

    /// After the first failure nothing more is read, so the analysis ends quickly.
    fn unless_failed<T: Default>(&self, read: impl FnOnce() -> Result<T, ReleaseError>) -> T {
        if self.first_failure.borrow().is_some() {
            return T::default();
        }
        read().unwrap_or_else(|error| {
            self.first_failure.replace(Some(error));
            T::default()
        })
    }
}

/// Whether both releases have a file with the same content, or neither has it. Permissions are ignored.
pub(crate) fn have_same_content(entries: [Option<&ManifestEntry>; 2]) -> bool {
    match entries.map(|entry| entry.map(|entry| &entry.kind)) {
        [Some(EntryKind::File { digest, .. }), Some(EntryKind::File { digest: other, .. })] => {
            digest == other
        }
        [one, other] => one == other,
    }
}

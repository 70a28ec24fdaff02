//! The store's on-disk layout and write path.
//!
//! ```text
//! ROOT/blobs/ab/cdef...       content of a release's file
//! ROOT/manifests/ab/cdef...   list of a release's files
//! ROOT/incoming/N             not yet verified; emptied at each start
//! ```

use super::key::{StoreError, StoreKey, WrongContent};
use bytes::Bytes;
use relupd_core::ids::Digest;
use relupd_sys::durable::blocking;
use relupd_sys::fail_point;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Releases contain configuration and cookies, so other users must not read them.
const PRIVATE_DIRECTORY: u32 = 0o700;

pub(super) struct Files {
    root: PathBuf,
    next_incoming: AtomicU64,
}

impl Files {
    pub(super) fn open(root: PathBuf) -> Result<Self, StoreError> {
        let files = Self { root, next_incoming: AtomicU64::new(0) };
        for folder in ["blobs", "manifests", "incoming"] {
            create_folder(&files.root.join(folder))?;
        }
        sync_folder(&files.root)?;
        files.remove_interrupted()?;
        Ok(files)
    }

    fn remove_interrupted(&self) -> Result<(), StoreError> {
        let folder = self.root.join("incoming");
        let failed = |source| StoreError::io("list", &folder, 0)(source);
        for entry in fs::read_dir(&folder).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            fs::remove_file(&path).map_err(StoreError::io("remove the interrupted write", &path, 0))?;
        }
        Ok(())
    }

    fn folder(&self, wanted: StoreKey) -> PathBuf {
        self.root.join(match wanted {
            StoreKey::Manifest(_) => "manifests",
            StoreKey::Blob(_) => "blobs",
        })
    }

    pub(super) fn path(&self, wanted: StoreKey) -> PathBuf {
        let name = wanted.digest().to_string();
        let (shard, rest) = name.split_at(2);
        self.folder(wanted).join(shard).join(rest)
    }

    /// All files of one kind.
    pub(super) fn list(&self, kind: fn(Digest) -> StoreKey) -> Result<BTreeSet<StoreKey>, StoreError> {
        let names = |folder: &Path| {
            let name =
                |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
            let names: io::Result<Vec<String>> =
                fs::read_dir(folder).and_then(|entries| entries.map(name).collect());
            names.map_err(StoreError::io("list", folder, 0))
        };
        let (folder, mut found) = (self.folder(kind(Digest::of(&[]))), BTreeSet::new());
        for shard in names(&folder)?.iter().filter(|shard| shard.len() == 2) {
            let rests = names(&folder.join(shard))?;
            found.extend(rests.iter().filter_map(|rest| format!("{shard}{rest}").parse().ok()).map(kind));
        }
        Ok(found)
    }

    pub(super) fn delete(&self, key: StoreKey) -> Result<(), StoreError> {
        let path = self.path(key);
        match point("remove", "store/content").and_then(|()| fs::remove_file(&path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(StoreError::io("remove", &path, 0)),
        }
    }

    pub(super) fn require_free_space(&self, needed: u64) -> Result<(), StoreError> {
        require_space(&self.root, needed)
    }

    fn fresh_incoming(&self) -> PathBuf {
        let number = self.next_incoming.fetch_add(1, Ordering::Relaxed);
        self.root.join("incoming").join(number.to_string())
    }

    pub(super) fn find(&self, wanted: StoreKey) -> Result<Option<(File, u64)>, StoreError> {
        let path = self.path(wanted);
        match File::open(&path) {
            Ok(file) => {
                let size = file.metadata().map_err(StoreError::io("inspect", &path, 0))?.len();
                Ok(Some((file, size)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("open", &path, 0)(error)),
        }
    }

    pub(super) fn missing(&self, digests: Vec<Digest>) -> Result<Vec<Digest>, StoreError> {
        let mut seen = BTreeSet::new();
        let mut missing = Vec::new();
        for digest in digests {
            if seen.insert(digest) && !self.holds(StoreKey::Blob(digest))? {
                missing.push(digest);
            }
        }
        Ok(missing)
    }

    fn holds(&self, wanted: StoreKey) -> Result<bool, StoreError> {
        let path = self.path(wanted);
        path.try_exists().map_err(StoreError::io("check for", &path, 0))
    }

    pub(super) fn read(&self, wanted: StoreKey) -> Result<Vec<u8>, StoreError> {
        let (mut file, _) = self.find(wanted)?.ok_or(StoreError::Missing(wanted))?;
        let mut content = Vec::new();
        file.read_to_end(&mut content).map_err(StoreError::io("read", &self.path(wanted), 0))?;
        if Digest::of(&content) == wanted.digest() { Ok(content) } else { Err(self.discard(wanted)) }
    }

    /// Removes a corrupt file, so that it is treated as missing and fetched again.
    pub(super) fn discard(&self, wanted: StoreKey) -> StoreError {
        let path = self.path(wanted);
        match fs::remove_file(&path) {
            Ok(()) => StoreError::Corrupted { wanted, path },
            Err(error) => StoreError::io("remove the corrupt file", &path, 0)(error),
        }
    }
}

fn create_folder(path: &Path) -> Result<(), StoreError> {
    let mut builder = DirBuilder::new();
    let created = builder.recursive(true).mode(PRIVATE_DIRECTORY).create(path);
    created.map_err(StoreError::io("create the directory", path, 0))
}

/// Makes a directory's entries durable.
pub(super) fn sync_folder(path: &Path) -> Result<(), StoreError> {
    let synced = File::open(path).and_then(|folder| folder.sync_all());
    synced.map_err(StoreError::io("sync the directory", path, 0))
}

/// Fails before the first byte is written if the whole write would not fit.
pub(super) fn require_space(folder: &Path, needed: u64) -> Result<(), StoreError> {
    let status =
        rustix::fs::statvfs(folder).map_err(|errno| StoreError::io("inspect", folder, 0)(errno.into()))?;
    if status.f_bavail.saturating_mul(status.f_frsize) < needed {
        return Err(StoreError::NoSpace { path: folder.to_owned(), needed });
    }
    Ok(())
}

const PRIVATE_FILE: u32 = 0o600;

/// Writes one file into the store. The content is hashed as it is written to a temporary file, which is renamed to its
/// digest only after it has been verified and fsynced. If the writer is dropped before [`Self::finish`] returns `Ok`,
/// nothing is stored.
pub struct Writer {
    // `None` while a chunk is being written in the background, and after an error.
    incoming: Option<Incoming>,
}

impl Writer {
    pub(super) async fn begin(files: &Arc<Files>, wanted: StoreKey, size: u64) -> Result<Self, StoreError> {
        let files = Arc::clone(files);
        let incoming = blocking(move || Incoming::begin(files, wanted, size)).await?;
        Ok(Self { incoming: Some(incoming) })
    }

    /// Writes the next chunk. Fails if the content exceeds the announced size. After an error, or if the future is
    /// dropped, the writer must be dropped too.
    pub async fn write(&mut self, chunk: Bytes) -> Result<(), StoreError> {
        let mut incoming = self.take();
        let (incoming, result) = blocking(move || {
            let result = incoming.write(&chunk);
            (incoming, result)
        })
        .await;
        self.incoming = Some(incoming);
        result
    }

    /// Verifies and stores the content. Once this returns `Ok`, the file survives a power failure.
    pub async fn finish(mut self) -> Result<(), StoreError> {
        let incoming = self.take();
        blocking(move || incoming.finish()).await
    }

    fn take(&mut self) -> Incoming {
        self.incoming.take().expect("a writer whose call was dropped is not used again")
    }
}

struct Incoming {
    files: Arc<Files>,
    wanted: StoreKey,
    announced: u64,
    written: u64,
    hasher: blake3::Hasher,
    file: File,
    temporary: Temporary,
}

/// Removes the temporary file when it is dropped, unless the file was renamed.
struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        // After the rename the file is already gone. If removal fails, the next start cleans up.
        let _ = point("remove", "store/incoming").and_then(|()| fs::remove_file(&self.0));
    }
}

impl Incoming {
    fn begin(files: Arc<Files>, wanted: StoreKey, announced: u64) -> Result<Self, StoreError> {
        let path = files.fresh_incoming();
        require_space(path.parent().unwrap_or(&path), announced)?;
        let opened = point("create", "store/incoming")
            .and_then(|()| OpenOptions::new().write(true).create_new(true).mode(PRIVATE_FILE).open(&path));
        let file = opened.map_err(StoreError::io("create", &path, announced))?;
        let temporary = Temporary(path);
        Ok(Self { files, wanted, announced, written: 0, hasher: blake3::Hasher::new(), file, temporary })
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let length = u64::try_from(chunk.len()).expect("memory is smaller than 2^64");
        if self.announced - self.written < length {
            return Err(self.mismatch(WrongContent::MoreThan { announced: self.announced }));
        }
        let written = point("write", "store/incoming").and_then(|()| self.file.write_all(chunk));
        written.map_err(StoreError::io("write", &self.temporary.0, self.announced))?;
        self.hasher.update(chunk);
        self.written += length;
        Ok(())
    }

    fn finish(self) -> Result<(), StoreError> {
        if self.written < self.announced {
            return Err(self.mismatch(WrongContent::Only { bytes: self.written, announced: self.announced }));
        }
        let digest = self.hasher.finalize().into();
        if digest != self.wanted.digest() {
            return Err(self.mismatch(WrongContent::Digest(digest)));
        }
        let synced = point("fsync", "store/incoming").and_then(|()| self.file.sync_all());
        synced.map_err(StoreError::io("sync", &self.temporary.0, self.announced))?;
        self.rename()
    }

    fn rename(&self) -> Result<(), StoreError> {
        let path = self.files.path(self.wanted);
        let shard = path.parent().expect("a blob is in a shard");
        point("mkdir", "store/shard").map_err(StoreError::io("create the directory", shard, 0))?;
        create_folder(shard)?;
        let renamed = point("rename", "store/content").and_then(|()| fs::rename(&self.temporary.0, &path));
        renamed.map_err(StoreError::io("rename to", &path, self.announced))?;
        self.sync(shard, "store/shard")?;
        // The shard directory may be new, so its own entry must be synced too.
        self.sync(shard.parent().expect("a shard is in the store"), "store/shards")
    }

    fn sync(&self, folder: &Path, name: &str) -> Result<(), StoreError> {
        point("fsync", name).map_err(StoreError::io("sync the directory", folder, self.announced))?;
        sync_folder(folder)
    }

    fn mismatch(&self, found: WrongContent) -> StoreError {
        StoreError::Mismatch { wanted: self.wanted, found }
    }
}

/// Fail points need a fixed name, but the temporary file's name changes each time.
fn point(operation: &str, what: &str) -> io::Result<()> {
    fail_point::file(operation, Path::new(what))
}

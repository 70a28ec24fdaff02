//! Destinations for the files of an archive.

use crate::manifest::{LinkTarget, MemberPath, Mode};
use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::PathBuf;

/// Receives the members of an archive in order. Every path has been validated and is passed only once.
pub trait Sink {
    /// Stores a file. The caller reads and hashes whatever is left of `content`. An error from this or any other
    /// method aborts the read.
    fn file(&mut self, path: &MemberPath, mode: Mode, size: u64, content: &mut dyn Read) -> io::Result<()>;

    /// Adds another path for the content of `original`, an earlier file.
    fn hard_link(&mut self, _path: &MemberPath, _original: &MemberPath) -> io::Result<()> {
        Ok(())
    }

    fn symlink(&mut self, _path: &MemberPath, _target: &LinkTarget) -> io::Result<()> {
        Ok(())
    }

    /// Called for a directory that the archive lists explicitly. Most directories are only implied.
    fn directory(&mut self, _path: &MemberPath) -> io::Result<()> {
        Ok(())
    }
}

/// Stores nothing, for callers that only need the manifest.
#[derive(Clone, Copy, Debug, Default)]
pub struct Discard;

impl Sink for Discard {
    fn file(&mut self, _: &MemberPath, _: Mode, _: u64, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// Unpacks into a directory that no other process writes to. [`UnpackInto::finish`] creates the symlinks last, so
/// that no file can be written through one.
#[derive(Debug)]
pub struct UnpackInto {
    root: PathBuf,
    links: Vec<(PathBuf, String)>,
}

impl UnpackInto {
    /// `root` should be empty.
    #[must_use]
    pub fn new(root: PathBuf) -> Self {
        Self { root, links: Vec::new() }
    }

    /// Creates the symlinks. Call it only after the archive has been read successfully.
    pub fn finish(self) -> io::Result<()> {
        for (path, target) in self.links {
            symlink(target, path)?;
        }
        Ok(())
    }

    fn place(&self, path: &MemberPath) -> io::Result<PathBuf> {
        let place = path.below(&self.root);
        if let Some(parent) = place.parent() {
            fs::create_dir_all(parent)?;
        }
        Ok(place)
    }
}

impl Sink for UnpackInto {
    fn file(&mut self, path: &MemberPath, mode: Mode, _: u64, content: &mut dyn Read) -> io::Result<()> {
        let place = self.place(path)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode.bits()).open(place)?;
        io::copy(content, &mut file)?;
        Ok(())
    }

    fn hard_link(&mut self, path: &MemberPath, original: &MemberPath) -> io::Result<()> {
        fs::copy(original.below(&self.root), self.place(path)?)?;
        Ok(())
    }

    fn symlink(&mut self, path: &MemberPath, target: &LinkTarget) -> io::Result<()> {
        let place = self.place(path)?;
        self.links.push((place, target.as_str().to_owned()));
        Ok(())
    }

    fn directory(&mut self, path: &MemberPath) -> io::Result<()> {
        fs::create_dir_all(path.below(&self.root))
    }
}

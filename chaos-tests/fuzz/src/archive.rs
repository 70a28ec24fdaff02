//! Release archives. Checksums would stop nearly every mutation, so the first byte of an input selects a layer: `m` for
//! one member in each part, `t` for a tar file whose checksums are repaired, and anything else for the archive itself.

use flate2::Compression;
use flate2::write::GzEncoder;
use relupd_release::archive::{self, Limits, Sink};
use relupd_release::manifest::{EntryKind, LinkTarget, Mode};
use relupd_release::{Digest, Manifest, MemberPath};
use std::collections::BTreeMap;
use std::io::{self, Read, Write as _};
use tar::{EntryType, Header};

const BLOCK: usize = 512;

/// Low enough for a short input to reach.
const LIMITS: Limits =
    Limits { members: 24, member_size: 4 << 10, total_size: 32 << 10, ratio: 20, ratio_from: 16 << 10 };

pub(crate) fn check(input: &[u8]) {
    let packed = match input {
        [b'm', members @ ..] => gzip(&assembled(members)),
        [b't', tar @ ..] => gzip(&repaired(tar)),
        _ => input.to_vec(),
    };
    let mut tree = Tree::default();
    let Ok(archive) = archive::read(packed.as_slice(), LIMITS, &mut tree) else { return };
    let manifest = archive.manifest;
    assert_eq!(Manifest::parse(&manifest.to_bytes()).expect("a written manifest can be read"), manifest);
    assert!(manifest.size() <= LIMITS.total_size, "it unpacks to {} bytes", manifest.size());
    for entry in manifest.entries() {
        assert_eq!(tree.0.get(entry.path.as_str()), Some(&entry.kind), "{} was not unpacked", entry.path);
    }
    for (path, kind) in &tree.0 {
        assert!(*kind == EntryKind::Directory || manifest.entry(path).is_some(), "{path} is not listed");
        tree.resolve(path);
    }
}

/// What unpacking would create. It stays in memory, so that a finding cannot write outside the release.
#[derive(Default)]
struct Tree(BTreeMap<String, EntryKind>);

impl Tree {
    fn add(&mut self, path: &MemberPath, kind: EntryKind) -> io::Result<()> {
        assert!(path.as_str().split('/').all(|name| !["", ".", ".."].contains(&name)), "{path} is unsafe");
        let is_directory = kind == EntryKind::Directory;
        let earlier = self.0.insert(path.to_string(), kind);
        assert!(earlier.is_none() || is_directory, "{path} was unpacked twice");
        assert!(self.0.len() <= LIMITS.members);
        Ok(())
    }

    /// Follows a path as Linux does, and panics if it leaves the release.
    fn resolve(&self, path: &str) {
        const MAX_LINKS: usize = 40;
        let (mut at, mut ahead, mut links) = (Vec::new(), Vec::from_iter(path.rsplit('/')), 0);
        while let Some(name) = ahead.pop().filter(|_| links <= MAX_LINKS) {
            match name {
                "" => panic!("{path} has an absolute link"),
                "." => {}
                ".." => assert!(at.pop().is_some(), "{path} leaves the release"),
                name => at.push(name),
            }
            if let Some(EntryKind::Symlink { target }) = self.0.get(&at.join("/")) {
                at.pop();
                ahead.extend(target.as_str().rsplit('/'));
                links += 1;
            }
        }
    }
}

impl Sink for Tree {
    fn file(&mut self, path: &MemberPath, mode: Mode, size: u64, content: &mut dyn Read) -> io::Result<()> {
        assert!(size <= LIMITS.member_size && mode.bits() & 0o7022 == 0);
        let mut bytes = Vec::new();
        assert!(content.read_to_end(&mut bytes)? as u64 <= size);
        self.add(path, EntryKind::File { mode, size, digest: Digest::of(&bytes) })
    }

    fn hard_link(&mut self, path: &MemberPath, original: &MemberPath) -> io::Result<()> {
        let kind = self.0[original.as_str()].clone();
        assert!(matches!(kind, EntryKind::File { .. }));
        self.add(path, kind)
    }

    fn symlink(&mut self, path: &MemberPath, target: &LinkTarget) -> io::Result<()> {
        self.add(path, EntryKind::Symlink { target: target.clone() })
    }

    fn directory(&mut self, path: &MemberPath) -> io::Result<()> {
        self.add(path, EntryKind::Directory)
    }
}

/// A member is its type in one byte, and then its name, link and content with zeros between them.
fn assembled(members: &[u8]) -> Vec<u8> {
    let mut tar = Vec::new();
    for (&kind, rest) in crate::parts(members).filter_map(<[u8]>::split_first) {
        let mut fields = rest.splitn(3, |&byte| byte == 0);
        let [name, link, content] = std::array::from_fn(|_| fields.next().unwrap_or_default());
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::new(kind));
        header.set_mode(0o644);
        header.set_size(content.len() as u64);
        let old = header.as_old_mut();
        for (field, text) in [(&mut old.name, name), (&mut old.linkname, link)] {
            let length = text.len().min(field.len());
            field[..length].copy_from_slice(&text[..length]);
        }
        header.set_cksum();
        tar.extend(header.as_bytes());
        tar.extend(content);
        tar.resize(tar.len().next_multiple_of(BLOCK), 0);
    }
    [tar, vec![0; 2 * BLOCK]].concat()
}

fn repaired(tar: &[u8]) -> Vec<u8> {
    let (mut tar, mut at) = (tar.to_vec(), 0usize);
    while let Some(block) = tar.get_mut(at..at + BLOCK).filter(|block| **block != [0; BLOCK]) {
        let mut header = Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
        let size = header.entry_size().unwrap_or_default().min(LIMITS.total_size) as usize;
        at += BLOCK + size.next_multiple_of(BLOCK);
    }
    tar
}

fn gzip(tar: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(tar).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
}

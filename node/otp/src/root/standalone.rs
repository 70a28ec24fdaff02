//! Places each release in its own directory, and creates two more directories for it. One is the release handler's
//! view: mostly links, plus relupd's files, which override shipped ones without modifying them. The other, nested in
//! that view, is the tree that the release's start script sees.

use super::disk::has_entry;
use super::shared::fill;
use crate::root::layout::{INCOMING, Layout, START_ERL, boot_stem, built_as, script_tree};
use crate::root::writable;
use relupd_core::ids::ReleaseVersion;
use relupd_core::message;
use relupd_host::driver::backend::StagedRelease;
use relupd_host::driver::removal::MARKER;
use relupd_host::driver::start::AppUser;
use relupd_host::files::{
    AtPath, PathError, ensure_directory, exists, move_tree, read_optional, remove_tree, sync_tree,
};
use relupd_host::launcher::task::PRIVATE;
use relupd_release::ErtsVersion;
use relupd_release::pointer::StartErl;
use relupd_release::terms::{Term, external};
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub(crate) struct StandalonePlacement {
    /// The app's user, if different from the daemon's.
    pub(crate) user: Option<AppUser>,
    /// The app's working directory.
    pub(crate) home: PathBuf,
    /// The paths that the app writes within its release.
    pub(crate) writable: BTreeSet<String>,
}

impl StandalonePlacement {
    /// New directories in `versions` inherit its group, which is the group of the app's user. A daemon running as root
    /// sets it here; otherwise `relupctl app setup` has set it.
    pub(crate) fn make_directories(&self, layout: &Layout) -> Result<(), PathError> {
        let root = layout.root();
        for directory in [root.to_owned(), layout.versions(), layout.releases(), root.join("bin")] {
            ensure_directory(&directory, 0o755).at(&directory)?;
        }
        let Some(user) = &self.user else { return Ok(()) };
        if !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        set_group(&layout.versions(), user, 0o2755)?;
        // The app may create files there and remove only its own, as in `/tmp`.
        if self.home == root { set_group(root, user, 0o1775) } else { Ok(()) }
    }

    /// Transfers files placed or written for a previous user to the app's current user. Requires root, and is safe only
    /// while nothing is installed, because an installed version may have to start again as its previous user.
    pub(crate) fn change_user(&self, layout: &Layout) -> Result<(), PathError> {
        if !rustix::process::geteuid().is_root() || !layout.versions().is_dir() {
            return Ok(());
        }
        let (uid, gid, mode) = self.user.as_ref().map_or((0, 0, 0o700), |user| (user.uid, user.gid, 0o750));
        if fs::metadata(layout.versions()).is_ok_and(|found| found.gid() != gid) {
            self.make_directories(layout)?;
        }
        for (tree, _) in entries(&layout.versions())? {
            let releases = tree.join("releases");
            if fs::symlink_metadata(&releases).is_ok_and(|found| found.is_dir() && found.gid() != gid) {
                lchown(&releases, None, Some(gid)).at(&releases)?;
                fs::set_permissions(&releases, Permissions::from_mode(mode)).at(&releases)?;
            }
        }
        let written = [PRIVATE, ".erlang.cookie"].map(|name| self.home.join(name));
        let of_another = |path: &&PathBuf| {
            self.home == layout.root() && fs::symlink_metadata(path).is_ok_and(|found| found.uid() != uid)
        };
        // Delete them and let them be recreated: a link could redirect a recursive chown.
        written.iter().filter(of_another).try_for_each(|path| {
            if path.is_dir() { remove_tree(path) } else { fs::remove_file(path).at(path) }
        })
    }

    /// Only the app may read `releases`, which holds cookies and configuration. Public web assets are stored elsewhere.
    fn restrict_access(&self, tree: &Path, versions: &Path) -> Result<(), PathError> {
        let (releases, closed) = (tree.join("releases"), versions.join(".closed"));
        remove_tree(&closed)?;
        fs::create_dir(&closed).at(&closed)?;
        for (path, name) in entries(&releases)? {
            fs::rename(path, closed.join(name)).at(&closed)?;
        }
        let group = fs::metadata(&closed).at(&closed)?.gid();
        let mode = match &self.user {
            None => 0o700,
            Some(user) if user.gid == group => 0o750,
            Some(user) => {
                let versions = versions.display();
                let why = message!(
                    "{versions} does not belong to the group of user {}, who needs to read it", user.name;
                    hint: "run `relupctl app setup APP` as root on this node"
                );
                return Err(PathError { path: closed, source: io::Error::other(why) });
            }
        };
        fs::set_permissions(&closed, Permissions::from_mode(mode)).at(&closed)?;
        fs::remove_dir(&releases).at(&releases)?;
        fs::rename(&closed, &releases).at(&releases)
    }

    /// Makes a tree ready to run. Returns the paths that the app writes.
    fn prepare_tree(&self, tree: &Path, layout: &Layout) -> Result<Vec<PathBuf>, PathError> {
        self.restrict_access(tree, &layout.versions())?;
        let linked_paths = writable::link_to_shared(tree, &self.writable, &self.home)?;
        sync_tree(tree)?;
        Ok(linked_paths)
    }

    /// Makes the app's writable paths and those in `also` the only links of a placed release.
    pub(crate) fn relink(
        &self,
        layout: &Layout,
        version: &ReleaseVersion,
        also: BTreeSet<String>,
    ) -> Result<(), PathError> {
        let (tree, view) = (layout.tree(version), layout.release(version));
        // The installation reports a release that is not placed.
        if !tree.is_standalone(layout) || !exists(tree.root())? || !exists(&view)? {
            return Ok(());
        }
        let patterns: BTreeSet<String> = also.into_iter().chain(self.writable.iter().cloned()).collect();
        let paths = writable::relink(tree.root(), &view, &patterns, &self.home)?;
        // The start script's tree has a link for each entry at the top of the release.
        let scripts = script_tree(&view);
        for path in paths.iter().filter_map(|path| path.iter().next()) {
            if scripts.is_dir() && scripts.join(path).symlink_metadata().is_err() {
                link(&tree.root().join(path), &scripts.join(path))?;
            }
        }
        Ok(())
    }

    /// Places the release. If it is already registered, only adds missing files: the rest may be in use, and the
    /// `release-intact` check reports modified ones.
    pub(crate) fn place(
        &self,
        layout: &Layout,
        release: &StagedRelease,
        erts: &ErtsVersion,
        is_registered: bool,
    ) -> Result<(), PathError> {
        self.make_directories(layout)?;
        let relup = staged_relup(&release.tree, &release.version)?;
        let tree = layout.standalone(&release.version);
        let is_repair = is_registered && exists(tree.root())?;
        let writable = if is_repair {
            let view = layout.release(&release.version);
            let linked_paths = if exists(&view)? {
                writable::linked_paths(&view)?
            } else {
                writable::find_links(tree.root(), &self.writable)?
            };
            linked_paths.iter().try_for_each(|path| remove_tree(&release.tree.join(path)))?;
            sync_tree(&release.tree)?;
            fill(&release.tree, tree.root())?;
            linked_paths
        } else {
            // Move it to the root's file system first, so that every later step is a rename.
            let incoming = layout.versions().join(INCOMING).join(release.version.as_str());
            ensure_directory(&layout.versions().join(INCOMING), 0o700).at(&incoming)?;
            remove_tree(&incoming)?;
            move_tree(&release.tree, &incoming)?;
            let linked_paths = self.prepare_tree(&incoming, layout).inspect_err(|_| {
                // The next attempt removes what is left.
                let _left = remove_tree(&incoming);
            })?;
            remove_tree(tree.root())?;
            move_tree(&incoming, tree.root())?;
            linked_paths
        };
        make_handler_view(layout, &release.version, erts, relup.as_deref(), is_registered)?;
        writable::write_list(&layout.release(&release.version), &writable)?;
        let marker = layout.release(&release.version).join(MARKER);
        let manifest = release.manifest.to_string().into_bytes();
        // Its date tells the shipped files from those that the app has written since, so a repair keeps it.
        if is_repair && read_optional(&marker).at(&marker)?.as_ref() == Some(&manifest) {
            return Ok(());
        }
        durable::replace(&marker, &manifest, 0o644).at(&marker)
    }
}

fn set_group(directory: &Path, user: &AppUser, mode: u32) -> Result<(), PathError> {
    let found = fs::metadata(directory).at(directory)?;
    if found.gid() == user.gid && found.mode() & 0o7777 == mode {
        return Ok(());
    }
    std::os::unix::fs::chown(directory, None, Some(user.gid)).at(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(mode)).at(directory)
}

const RELUP: &str = "relup";

/// The relup in a staged tree: the shipped one, or one that the cluster generated.
fn staged_relup(tree: &Path, version: &ReleaseVersion) -> Result<Option<Vec<u8>>, PathError> {
    if built_as(tree, version) != *version {
        return Ok(None);
    }
    let path = tree.join("releases").join(version.as_str()).join(RELUP);
    read_optional(&path).at(&path)
}

/// Creates the directory where OTP looks for the relup, boot file and configuration. An existing one may be in use, so
/// it only gets missing files and the relup, which the cluster may have regenerated.
fn make_handler_view(
    layout: &Layout,
    version: &ReleaseVersion,
    erts: &ErtsVersion,
    relup: Option<&[u8]>,
    is_registered: bool,
) -> Result<(), PathError> {
    let view = layout.release(version);
    let new = layout.releases().join(format!(".{version}.new"));
    if exists(&new)? {
        fs::remove_dir_all(&new).at(&new)?;
    }
    ensure_directory(&new, 0o755).at(&new)?;
    let pointer = StartErl { erts: erts.clone(), release: version.clone() };
    durable::replace(&new.join(START_ERL), pointer.to_string().as_bytes(), 0o644).at(&new)?;
    if let Some(relup) = relup {
        durable::replace(&new.join(RELUP), relup, 0o644).at(&new)?;
    }
    let tree = layout.standalone(version);
    let shipped = tree.release(version);
    let (boot, built_as) = (boot_stem(&shipped).with_added_extension("boot"), built_as(tree.root(), version));
    for (path, name) in entries(&shipped)? {
        let target = new.join(&name);
        if path == boot || (built_as != *version && path.extension() == boot.extension()) {
            let content = fs::read(&path).at(&path)?;
            let absolute =
                with_absolute_paths(&content, tree.root(), (built_as != *version).then_some(version));
            durable::replace(&target, &absolute.unwrap_or(content), 0o644).at(&target)?;
        } else if !exists(&target)? && name != RELUP {
            let from = Path::new("../../versions").join(version.as_str()).join("releases");
            symlink(from.join(built_as.as_str()).join(&name), &target).at(&target)?;
        }
    }
    make_script_tree(tree.root(), &built_as, &new)?;
    if !is_registered || !exists(&view)? {
        sync_tree(&new)?;
        remove_tree(&view)?;
        return move_tree(&new, &view);
    }
    fill_handler_view(&new, &view)?;
    remove_tree(&new)
}

fn fill_handler_view(new: &Path, view: &Path) -> Result<(), PathError> {
    for (path, name) in entries(new)? {
        let target: PathBuf = view.join(&name);
        let there = has_entry(&target)?;
        if path.is_dir() && !path.is_symlink() {
            if !there {
                move_tree(&path, &target)?;
            }
        } else if name == RELUP || !there {
            match fs::read_link(&path) {
                Ok(to) => durable::link(&target, &to).at(&target)?,
                Err(_) => {
                    let content = fs::read(&path).at(&path)?;
                    durable::replace(&target, &content, 0o644).at(&target)?;
                }
            }
        }
    }
    Ok(())
}

/// Expands the variables in a boot file's paths to this tree, or returns `None` if it cannot be parsed. After a hot
/// upgrade, `init:restart` boots the new release while `$ROOT` still points to the one that the VM was started from.
/// `label` replaces the script's version.
fn with_absolute_paths(content: &[u8], tree: &Path, label: Option<&ReleaseVersion>) -> Option<Vec<u8>> {
    let mut script = with_paths_in(external::decode(content).ok()?, tree.to_str()?);
    if let (Some(label), Term::Tuple(parts)) = (label, &mut script)
        && let Some(Term::Tuple(id)) = parts.get_mut(1)
    {
        *id.get_mut(1)? = Term::string(label.as_str());
    }
    Some(external::encode(&script))
}

fn with_paths_in(term: Term, tree: &str) -> Term {
    let all = |terms: Vec<Term>| terms.into_iter().map(|term| with_paths_in(term, tree)).collect();
    match term {
        Term::String(text) => Term::String(path_in(&text, tree).unwrap_or(text)),
        Term::List(items) => Term::List(all(items)),
        Term::Tuple(items) => Term::Tuple(all(items)),
        other => other,
    }
}

/// Expands `$ROOT/lib/shop-1/ebin`, or a path with a variable for the library directory, as relx and mix write it.
fn path_in(text: &str, tree: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("$ROOT/") {
        return Some(format!("{tree}/{rest}"));
    }
    let (variable, rest) = text.strip_prefix('$')?.split_once('/')?;
    ["ERTS_LIB_DIR", "RELEASE_LIB", "SYSTEM_LIB_DIR"]
        .contains(&variable)
        .then(|| format!("{tree}/lib/{rest}"))
}

const ERLEXEC: &str = "#!/bin/sh\nexec \"$RELUPD_PROGRAM\" erlexec -- \"$@\"\n";

/// Creates the tree that the release's start script sees: links to the release, and relupd's own `erlexec`. Scripts are
/// copied, because they resolve paths relative to their own location.
fn make_script_tree(tree: &Path, version: &ReleaseVersion, release: &Path) -> Result<(), PathError> {
    let root = script_tree(release);
    create(&root)?;
    for (path, name) in entries(tree)? {
        let target = root.join(&name);
        match name.to_str() {
            Some("bin") => mirror(&path, &target)?,
            Some("releases") => {
                create(&target)?;
                for (path, name) in entries(&path)? {
                    let target = target.join(&name);
                    if name == *version.as_str() { mirror(&path, &target)? } else { link(&path, &target)? }
                }
            }
            Some(name) if name.starts_with("erts-") => {
                create(&target)?;
                for (path, name) in entries(&path)? {
                    let target = target.join(&name);
                    if name == "bin" { mirror(&path, &target)? } else { link(&path, &target)? }
                }
                let erlexec = target.join("bin/erlexec");
                if has_entry(&erlexec)? {
                    fs::remove_file(&erlexec).at(&erlexec)?;
                    write_script(&erlexec, ERLEXEC.as_bytes())?;
                }
            }
            Some(_) | None => link(&path, &target)?,
        }
    }
    Ok(())
}

/// Copies the scripts of a directory and links everything else.
fn mirror(from: &Path, to: &Path) -> Result<(), PathError> {
    create(to)?;
    for (path, name) in entries(from)? {
        let target = to.join(name);
        if is_script(&path)? {
            write_script(&target, &fs::read(&path).at(&path)?)?;
        } else {
            link(&path, &target)?;
        }
    }
    Ok(())
}

fn is_script(path: &Path) -> Result<bool, PathError> {
    let found = fs::metadata(path);
    if !found.is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0) {
        return Ok(false);
    }
    let mut begin = Vec::new();
    fs::File::open(path).and_then(|file| file.take(2).read_to_end(&mut begin)).at(path)?;
    Ok(begin == b"#!")
}

/// `path` is a file under the release handler's directory.
pub(crate) fn is_made_by_relupd(path: &Path) -> Result<bool, PathError> {
    let is_named =
        [MARKER, RELUP, START_ERL, writable::LIST, "sys.config"].iter().any(|name| path.ends_with(name));
    Ok(is_named || path.extension().is_some_and(|extension| extension == "boot") || is_script(path)?)
}

pub(crate) fn entries(directory: &Path) -> Result<Vec<(PathBuf, std::ffi::OsString)>, PathError> {
    let entries = fs::read_dir(directory).at(directory)?;
    entries.map(|entry| entry.map(|entry| (entry.path(), entry.file_name())).at(directory)).collect()
}

fn create(directory: &Path) -> Result<(), PathError> {
    fs::create_dir(directory).at(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).at(directory)
}

fn write_script(path: &Path, content: &[u8]) -> Result<(), PathError> {
    fs::write(path, content).at(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).at(path)
}

fn link(to: &Path, path: &Path) -> Result<(), PathError> {
    symlink(to, path).at(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_of_a_boot_file_points_into_its_own_tree() {
        let script = |paths: [&str; 3]| {
            let path = Term::Tuple(vec![Term::atom("path"), Term::List(paths.map(Term::string).into())]);
            let name = Term::Tuple(vec![Term::string("shop"), Term::string("$1.0")]);
            let script = Term::Tuple(vec![Term::atom("script"), name, Term::List(vec![path])]);
            external::encode(&script)
        };
        let shipped = script(["$ROOT/lib/shop-1/ebin", "$RELEASE_LIB/elixir-1/ebin", "/usr/lib/$ROOT/x"]);
        let tree = "/opt/shop/versions/1";
        let expected =
            [&format!("{tree}/lib/shop-1/ebin"), &format!("{tree}/lib/elixir-1/ebin"), "/usr/lib/$ROOT/x"];
        assert_eq!(with_absolute_paths(&shipped, Path::new(tree), None), Some(script(expected)));
        assert_eq!(with_absolute_paths(b"no boot file", Path::new(tree), None), None);
    }
}

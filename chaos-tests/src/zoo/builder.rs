//! Builds releases, with this machine's Erlang or with that of another Debian.

use super::release::{ExpectedMethod, Language, RelupSource, ZooRelease};
use crate::hosts::rig::image::{self, Suite};
use anyhow::{Context as _, bail, ensure};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Debian packages are unpacked and not installed, since some would start a server. Both versions use the
/// same ones.
const UNPACK: &str = r"
mkdir -p _build/debian
cd _build/debian
[ -d usr ] || {
    apt-get download -qq -o APT::Sandbox::User=root @PACKAGES@
    for package in *.deb; do dpkg -x $package .; done
    # RabbitMQ's osiris claims the name of another application's supervisor, too, and no release may have a name twice.
    find . -name osiris.app -exec sed -i 's/{registered,\[ra_sup\]}/{registered,[]}/' {} +
}
ERL_LIBS=$(find $PWD -type d -name ebin -printf '%h\n' | xargs -n 1 dirname | sort -u | paste -sd :)
export ERL_LIBS
cd ../..
";

/// Sources that every release begins with.
const BASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/zoo");

/// rebar3, as unpacked by `deploy/setup.sh`.
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/usr/bin");

/// Parallel builds.
const AT_ONCE: usize = 2;

#[derive(Clone, Debug)]
pub struct ReleaseBuilder {
    /// Root of the system that has the build tools.
    root: PathBuf,
    archives: PathBuf,
    suite: Option<Suite>,
}

impl ReleaseBuilder {
    /// Uses a Debian below `directory`, which is installed if missing, or this machine if there is no suite.
    pub fn open(suite: Option<Suite>, directory: &Path) -> anyhow::Result<Self> {
        let name = suite.map_or("own", Suite::name);
        let archives = directory.join(name);
        fs::create_dir_all(&archives)?;
        let root = match suite {
            None => PathBuf::from("/"),
            Some(suite) => image::build_root(suite, directory)?,
        };
        Ok(Self { root, archives: archives.canonicalize()?, suite })
    }

    /// Name of a figure, in a report that covers several suites.
    #[must_use]
    pub fn figure(&self, name: &str) -> String {
        self.suite.map_or_else(|| name.to_owned(), |suite| format!("{name}_{}", suite.name()))
    }

    #[must_use]
    pub fn archive(&self, release: &ZooRelease, version: &str) -> PathBuf {
        self.archives.join(format!("{}-{version}.tar.gz", release.name))
    }

    /// Builds releases that have changed since the last time.
    pub fn build(&self, releases: &[ZooRelease]) -> anyhow::Result<()> {
        let next = AtomicUsize::new(0);
        let work = || {
            let mine = std::iter::from_fn(|| releases.get(next.fetch_add(1, Ordering::Relaxed)));
            let built = mine.map(|release| (release, self.build_one(release)));
            let failed =
                built.filter_map(|(release, built)| Some(format!("{}: {:#}", release.name, built.err()?)));
            failed.collect::<Vec<_>>()
        };
        let failed = thread::scope(|scope| {
            let workers: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
            workers.into_iter().map(thread::ScopedJoinHandle::join).collect::<Result<Vec<_>, _>>()
        });
        let Ok(failed) = failed else { bail!("a worker panicked") };
        let failed = failed.concat();
        ensure!(failed.is_empty(), "cannot build:\n{}", failed.join("\n"));
        Ok(())
    }

    fn build_one(&self, release: &ZooRelease) -> anyhow::Result<()> {
        // Below the root's own /tmp: inside the chroot this is `/tmp/relupd-zoo`.
        let name = format!("tmp/relupd-zoo/{}", release.name);
        let (work, sources) = (self.root.join(&name), self.project(release));
        let stamp = sources.join("stamp");
        let now = self.stamp(release)?;
        if fs::read_to_string(&stamp).is_ok_and(|before| before == now) {
            return Ok(());
        }
        for old in [&work, &sources] {
            if old.exists() {
                fs::remove_dir_all(old)?;
            }
        }
        fs::create_dir_all(&sources)?;
        // Of a refused release only the first version is needed.
        let versions = [(release.older(), false), (release.newer(), true)];
        for (version, is_newer) in
            versions.into_iter().take(if release.way == ExpectedMethod::Refused { 1 } else { 2 })
        {
            lay_out(release, version, is_newer, &work)?;
            let built = self.run(&format!("/{name}"), &commands(release, is_newer))?;
            fs::copy(work.join(built), self.archive(release, version))
                .context("the build produced no archive")?;
        }
        copy(&work, &sources)?;
        fs::remove_dir_all(&work)?;
        fs::write(stamp, now)?;
        Ok(())
    }

    /// Sources of the new version.
    #[must_use]
    pub fn project(&self, release: &ZooRelease) -> PathBuf {
        self.archives.join(&release.name)
    }

    /// Changes with the description, the base sources and the Erlang installation.
    fn stamp(&self, release: &ZooRelease) -> anyhow::Result<String> {
        let erlang = fs::read_link(self.root.join("usr/bin/erl")).unwrap_or_default();
        let releases = self.root.join("usr/lib/erlang/releases/RELEASES");
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(format!("{release:?}{erlang:?}{:?}", fs::read(releases).unwrap_or_default()).as_bytes());
        for base in ["erlang", "elixir"] {
            for file in files(&Path::new(BASES).join(base))? {
                hasher.update(file.to_string_lossy().as_bytes()).update(&fs::read(&file)?);
            }
        }
        Ok(hasher.finalize().to_hex().to_string())
    }

    /// Returns the last line of the output.
    fn run(&self, directory: &str, script: &str) -> anyhow::Result<String> {
        let mut command = Command::new("chroot");
        command.arg(&self.root).args(["sh", "-euc"]).arg(format!("cd {directory}\n{script}"));
        let path = format!("/usr/sbin:/usr/bin:/sbin:/bin:{TOOLS}");
        command
            .env_clear()
            .env("PATH", path)
            .env("HOME", "/root")
            .env("LC_ALL", "C.UTF-8")
            .env("MIX_ENV", "prod");
        let ended = command.output()?;
        let output = String::from_utf8_lossy(&ended.stdout);
        if !ended.status.success() {
            bail!("{output}{}", String::from_utf8_lossy(&ended.stderr));
        }
        Ok(output.lines().last().unwrap_or_default().to_owned())
    }
}

/// Writes the sources of a version. Of the version before only the build stays, from which relups are made.
fn lay_out(release: &ZooRelease, version: &str, is_newer: bool, work: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(work)?;
    for entry in fs::read_dir(work)? {
        let path = entry?.path();
        match path.file_name().is_some_and(|name| name == "_build") {
            true => remove(&path.join("prod/lib"))?,
            false => remove(&path)?,
        }
    }
    let base = Path::new(BASES).join(match release.language {
        Language::Erlang => "erlang",
        Language::Elixir => "elixir",
    });
    copy(&base.join("both"), work)?;
    if is_newer {
        copy(&base.join("newer"), work)?;
    }
    if release.language == Language::Elixir {
        fs::create_dir_all(work.join("src"))?;
        fs::copy(Path::new(BASES).join("erlang/both/src/zoo_web.erl"), work.join("src/zoo_web.erl"))?;
    }
    release.apply_changes(work, is_newer)?;
    for file in files(work)?.iter().filter(|file| !file.starts_with(work.join("_build"))) {
        let text = fs::read_to_string(file)?;
        let text = text.replace("@NAME@", &release.name).replace("@VSN@", version);
        fs::write(file, text.replace("@OLD@", release.older()))?;
        if text_is_script(file)? {
            fs::set_permissions(file, fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

fn text_is_script(file: &Path) -> anyhow::Result<bool> {
    Ok(fs::read(file)?.starts_with(b"#!"))
}

/// Shell commands that build a version. The last one prints the path of the archive.
fn commands(release: &ZooRelease, is_newer: bool) -> String {
    let (name, [older, newer]) = (&release.name, &release.versions);
    let packages = if release.debian.is_empty() {
        String::new()
    } else {
        UNPACK.replace("@PACKAGES@", &release.debian.join(" "))
    };
    let version = if is_newer { newer } else { older };
    let (build, archive) = match release.language {
        Language::Erlang => {
            let relup = match (is_newer, release.relup) {
                (true, RelupSource::Usual) => format!("relup -n {name} -v {newer} -u {older}, "),
                (true, RelupSource::Cluster | RelupSource::None) | (false, _) => String::new(),
            };
            let build = format!("rebar3 as prod do release, {relup}tar -n {name} -v {version}");
            (build, format!("_build/prod/rel/{name}/{name}-{version}.tar.gz"))
        }
        Language::Elixir => {
            ("mix release --overwrite".to_owned(), format!("_build/prod/{name}-{version}.tar.gz"))
        }
    };
    let repack = release.repack.as_ref().map(|script| {
        format!(
            "rm -rf repacked; mkdir repacked; tar xzf {archive} -C repacked\n(cd repacked; {script})\n\
             tar czf {archive} -C repacked .\n"
        )
    });
    format!("{packages}{build}\n{}echo {archive}", repack.unwrap_or_default())
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path)?,
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    for file in files(from)? {
        let to = to.join(file.strip_prefix(from)?);
        fs::create_dir_all(to.parent().context("the file has no directory")?)?;
        fs::copy(&file, &to)?;
    }
    Ok(())
}

/// All files below a directory, sorted.
fn files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let entries: Vec<_> = fs::read_dir(directory)?.collect::<Result<_, _>>()?;
    for entry in entries {
        match entry.file_type()?.is_dir() {
            true if entry.file_name() == "_build" => {}
            true => found.extend(files(&entry.path())?),
            false => found.push(entry.path()),
        }
    }
    found.sort();
    Ok(found)
}

//! The programs under test, and the releases of the sample apps, built by rebar3 and mix.

use crate::ctl::Ctl;
use anyhow::{Context as _, bail, ensure};
use relupd_release::terms::{Term, external};
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The programs under test, from one build.
#[derive(Clone, Debug)]
pub struct Binaries {
    pub relupd: PathBuf,
    pub relupctl: PathBuf,
}

impl Binaries {
    pub fn in_directory(directory: &Path) -> anyhow::Result<Self> {
        let directory = std::path::absolute(directory)?;
        let found = Self { relupd: directory.join("relupd"), relupctl: directory.join("relupctl") };
        for program in [&found.relupd, &found.relupctl] {
            if !program.is_file() {
                bail!("{} is missing: build it with `cargo build --workspace`", program.display());
            }
        }
        Ok(found)
    }

    /// The build of the running program. Cargo puts tests several directories below the programs.
    pub fn of_this_build() -> anyhow::Result<Self> {
        let this = env::current_exe()?;
        let directory = this.ancestors().find(|directory| directory.join("relupd").is_file());
        let directory = directory.with_context(|| {
            format!("there is no relupd above {}: build it with `cargo build --workspace`", this.display())
        })?;
        Self::in_directory(directory)
    }
}

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample");

const ELIXIR_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/elixir");

/// The sample app behind Cowboy.
const COWBOY_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/cowboy");

/// An Elixir app whose database schema changes.
const GUESTBOOK_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/guestbook");

/// Shared by all tests.
const SHARED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/samples");

/// Archives of the sample app.
#[derive(Clone, Debug)]
pub struct Samples(PathBuf);

impl Samples {
    /// The archives that the demo and all tests share. Builds them if necessary.
    pub async fn shared() -> anyhow::Result<Self> {
        build(SOURCES, Path::new(SHARED)).await.map(Self)
    }

    /// The sample app behind Cowboy, in versions 1.0.0 and 1.1.0.
    pub async fn behind_cowboy() -> anyhow::Result<Self> {
        build(COWBOY_SOURCES, &Path::new(SHARED).join("cowboy")).await.map(Self)
    }

    /// A Cowboy app with no code for relupd, in versions 1.0.0, 1.1.0, 2.0.0 and 3.0.0.
    pub async fn proxied() -> anyhow::Result<Self> {
        build(&format!("{SOURCES}/proxied"), &Path::new(SHARED).join("proxied")).await.map(Self)
    }

    #[must_use]
    pub fn archive(&self, version: &str) -> PathBuf {
        self.0.join(format!("shop-{version}.tar.gz"))
    }

    /// The directory with the sample app that has a database, in versions 1.0.0 to 3.0.0.
    pub async fn guestbooks(&self) -> anyhow::Result<PathBuf> {
        build(GUESTBOOK_SOURCES, &self.0.join("guestbook")).await
    }
}

/// Archives of the sample app in Elixir.
#[derive(Clone, Debug)]
pub struct ElixirSamples(PathBuf);

impl ElixirSamples {
    /// The archives that all tests share.
    pub async fn shared() -> anyhow::Result<Self> {
        build(ELIXIR_SOURCES, &Path::new(SHARED).join("elixir")).await.map(Self)
    }

    /// With sasl, which hot upgrades need.
    #[must_use]
    pub fn with_sasl(&self, version: &str) -> PathBuf {
        self.0.join(format!("greeter-{version}.tar.gz"))
    }

    /// As mix builds it by default, for upgrades by restart.
    #[must_use]
    pub fn without_sasl(&self, version: &str) -> PathBuf {
        self.0.join(format!("plain-{version}.tar.gz"))
    }

    /// For both directions.
    #[must_use]
    pub fn appup(&self) -> PathBuf {
        self.0.join("greeter.appup")
    }
}

/// Runs `build.sh` of these sources. Returns the directory with the archives.
async fn build(sources: &str, into: &Path) -> anyhow::Result<PathBuf> {
    let script = Path::new(sources).join("build.sh");
    let built = Command::new(&script)
        .arg(into)
        .output()
        .await
        .with_context(|| format!("cannot run {}", script.display()))?;
    if !built.status.success() {
        bail!("{} failed:\n{}", script.display(), String::from_utf8_lossy(&built.stderr));
    }
    Ok(std::path::absolute(into)?)
}

/// The smallest release that relupd accepts, for apps with the fake driver.
pub fn stub_release(directory: &Path, name: &str, version: &str) -> anyhow::Result<PathBuf> {
    let root = directory.join(format!("release-{version}"));
    let rel = format!(
        "{{release,{{\"{name}\",\"{version}\"}},{{erts,\"13.1.5\"}},\
         [{{kernel,\"8.5.3\"}},{{sasl,\"4.2\"}},{{{name},\"{version}\",permanent}}]}}.\n"
    );
    let files = [
        (format!("bin/{name}"), "#!/bin/sh\n"),
        ("erts-13.1.5/bin/erlexec".to_owned(), "erlexec"),
        ("lib/kernel-8.5.3/ebin/kernel.app".to_owned(), "kernel"),
        ("lib/sasl-4.2/ebin/sasl.app".to_owned(), "sasl"),
        (format!("lib/{name}-{version}/ebin/{name}.app"), name),
        (format!("releases/{version}/{name}.rel"), &rel),
        (format!("releases/{version}/start.boot"), "boot"),
        (format!("releases/{version}/sys.config"), "[].\n"),
    ];
    for (file, content) in &files {
        let path = root.join(file);
        fs::create_dir_all(path.parent().context("the file has no directory")?)?;
        fs::write(path, content)?;
    }
    let archive = directory.join(format!("{name}-{version}.tar.gz"));
    let packed = std::process::Command::new("tar")
        .args(["--owner=0", "--group=0", "--mode=755", "-czf"])
        .arg(&archive)
        .arg("-C")
        .arg(&root)
        .args(["bin", "erts-13.1.5", "lib", "releases"])
        .status()
        .context("cannot run tar")?;
    ensure!(packed.success(), "tar failed");
    Ok(archive)
}

/// As many releases of the sample app as a test needs: 1.1, 1.2 and so on, each a hot upgrade of the one before. They
/// differ in their version and in one file.
#[derive(Debug)]
pub struct ReleaseSeries {
    tree: tempfile::TempDir,
    version: String,
    made: u32,
}

impl ReleaseSeries {
    /// The series starts after 0.1.0.
    pub async fn new(samples: &Samples) -> anyhow::Result<Self> {
        let tree = tempfile::tempdir()?;
        let unpacked =
            Command::new("tar").arg("-xf").arg(samples.archive("0.1.0")).current_dir(&tree).status();
        ensure!(unpacked.await?.success(), "cannot unpack the sample app");
        for name in ["bin/shop-0.1.0", "releases/RELEASES", "releases/shop.rel"] {
            // Not every rebar3 writes them.
            let _missing = fs::remove_file(tree.path().join(name));
        }
        Ok(Self { tree, version: "0.1.0".to_owned(), made: 0 })
    }

    /// Pushes the next release, and returns its version.
    pub async fn push(&mut self, ctl: &Ctl) -> anyhow::Result<String> {
        self.made += 1;
        let new = format!("1.{}", self.made);
        let old = std::mem::replace(&mut self.version, new.clone());
        let (root, own) = (self.tree.path(), self.tree.path().join("releases").join(&new));
        fs::rename(own.with_file_name(&old), &own)?;
        let renumber = |path: PathBuf, before: &str| {
            let text =
                fs::read_to_string(&path)?.replacen(&format!("{before}{old}"), &format!("{before}{new}"), 1);
            fs::write(path, text)
        };
        renumber(root.join("bin/shop"), "REL_VSN=\"")?;
        renumber(root.join("releases/start_erl.data"), " ")?;
        renumber(own.join("shop.rel"), "\"shop\",\"")?;
        let Ok(Term::Tuple(mut script)) = external::decode(&fs::read(own.join("start.boot"))?) else {
            bail!("no boot script")
        };
        script[1] = Term::Tuple(vec![Term::string("shop"), Term::string(&new)]);
        fs::write(own.join("start.boot"), external::encode(&Term::Tuple(script)))?;
        let way = format!("[{{\"{old}\",[],[point_of_no_return]}}]");
        fs::write(own.join("relup"), format!("{{\"{new}\",{way},{way}}}.\n"))?;
        fs::write(own.join("notes"), format!("{new:>6}").repeat(9000))?;
        ctl.run(&["release", "push", &root.to_string_lossy()]).await?;
        Ok(new)
    }
}

/// Apps whose nodes depend on each other's messages.
pub const CHOIR_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/choir");

/// The directory with their archives, built by the Erlang in `PATH`, or by that of the system below `root`.
pub async fn choirs(root: Option<&Path>) -> anyhow::Result<PathBuf> {
    let Some(root) = root else { return build(CHOIR_SOURCES, &Path::new(SHARED).join("choir")).await };
    let script = r#"cp -r "$0" "$1/opt/" && HOME=/root chroot "$1" /opt/choir/build.sh /opt/choirs"#;
    let built = Command::new("sh").args(["-c", script, CHOIR_SOURCES]).arg(root).output().await?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    Ok(root.join("opt/choirs"))
}

/// The directory with the archives of the sample app `crowd`.
pub async fn crowds() -> anyhow::Result<PathBuf> {
    build(concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/crowd"), &Path::new(SHARED).join("crowd")).await
}

/// Apps that use `pg`, Mnesia and Ra.
pub const CLUSTERED_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clusters");

/// The directory with the compiled libraries that they need.
pub async fn clustering_libraries() -> anyhow::Result<PathBuf> {
    Ok(build(CLUSTERED_SOURCES, &Path::new(SHARED).join("clusters")).await?.join("vendor"))
}

/// A Mix project with local data, which needs [`sqlite_driver`].
pub const LEDGER_SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/ledger");

/// The directory `vendor`, with the Erlang application `sqlite3`.
pub async fn sqlite_driver() -> anyhow::Result<PathBuf> {
    Ok(build(LEDGER_SOURCES, &Path::new(SHARED).join("ledger")).await?.join("vendor"))
}

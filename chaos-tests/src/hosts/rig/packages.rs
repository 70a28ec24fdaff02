//! Builds the Debian packages under test.

use super::sandbox;
use crate::artifacts::Binaries;
use anyhow::{Context as _, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const PACKAGE_SCRIPT: &str = "deploy/debian/build.sh";

/// Builds a package with the script of the sources that the programs belong to.
pub fn build_package(binaries: &Binaries, directory: &Path) -> anyhow::Result<PathBuf> {
    let programs = binaries.relupd.parent().context("the programs have no directory")?;
    built_package(
        Command::new(package_script(binaries)?).args([programs, directory]).env("COMPRESSION", "none"),
    )
}

fn package_script(binaries: &Binaries) -> anyhow::Result<PathBuf> {
    let programs = std::path::absolute(&binaries.relupd)?;
    let mut scripts = programs.ancestors().map(|folder| folder.join(PACKAGE_SCRIPT));
    scripts
        .find(|script| script.is_file())
        .with_context(|| format!("no {PACKAGE_SCRIPT} above {}", programs.display()))
}

/// Builds a package that claims this version. Compressed, since hosts keep it on small disks.
pub fn build_package_as(binaries: &Binaries, version: &str, directory: &Path) -> anyhow::Result<PathBuf> {
    let programs = directory.join(format!("programs-{version}"));
    fs::create_dir_all(&programs)?;
    for (from, name) in [(&binaries.relupd, "relupd"), (&binaries.relupctl, "relupctl")] {
        fs::copy(from, programs.join(name)).with_context(|| format!("cannot copy {}", from.display()))?;
    }
    let arguments = [programs.as_path(), directory];
    built_package(
        Command::new(package_script(binaries)?)
            .args(arguments)
            .env("COMPRESSION", "zstd")
            .env("VERSION", version),
    )
}

/// Builds a package whose daemon exits at once.
pub fn build_broken_package(from: &Path, version: &str, directory: &Path) -> anyhow::Result<PathBuf> {
    let tree = directory.join("broken");
    let path = |path: &Path| path.to_string_lossy().into_owned();
    sandbox::run_tool("dpkg-deb", &["--raw-extract", &path(from), &path(&tree)])?;
    fs::write(tree.join("usr/bin/relupd"), "#!/bin/sh\necho this relupd is broken >&2\nexit 1\n")?;
    let control = tree.join("DEBIAN/control");
    let text = fs::read_to_string(&control)?;
    let lines = text.lines().map(|line| match line.strip_prefix("Version: ") {
        Some(_) => format!("Version: {version}\n"),
        None => format!("{line}\n"),
    });
    let text: String = lines.collect();
    fs::write(&control, text)?;
    let package = directory.join(format!("relupd_{version}_broken.deb"));
    let arguments = ["--root-owner-group", "--no-uniform-compression", "-Zzstd", "--build"];
    sandbox::run_tool("dpkg-deb", &[&arguments[..], &[&path(&tree), &path(&package)]].concat())?;
    Ok(package)
}

fn built_package(command: &mut Command) -> anyhow::Result<PathBuf> {
    let made = command.output()?;
    ensure!(made.status.success(), "{PACKAGE_SCRIPT} failed: {}", String::from_utf8_lossy(&made.stderr));
    Ok(PathBuf::from(String::from_utf8_lossy(&made.stdout).trim()))
}

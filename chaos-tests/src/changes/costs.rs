//! Measures the analysis of a large release.

use super::project::Toolchain;
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use relupd_analysis::{Appups, BuildInfo, DerivedRelup, Release};
use relupd_release::Digest;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use relupd_sys::clock::monotonic;
use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::Path;

pub const ANALYSIS: &str = "analysis_ms";

const MODULES: usize = 3_000;
const CHANGED_MODULES: usize = 30;
const FUNCTIONS: usize = 30;

/// `analysis_ms`: deriving both directions of a relup, with the files in memory. Each module calls the one before it,
/// and the first ones change, so the analysis has to follow every call in the release.
pub async fn analysis(toolchain: &Toolchain, directory: &Path) -> anyhow::Result<Figure> {
    let templates = [compile(toolchain, directory, 1).await?, compile(toolchain, directory, 2).await?];
    let mut files = HashMap::new();
    let manifests = [
        manifest("1", &templates[0], &templates[0], &mut files)?,
        manifest("2", &templates[1], &templates[0], &mut files)?,
    ];
    let mut build = BuildInfo::default();
    build.records.extend((0..MODULES).map(|number| (name(number), Default::default())));
    let mut read = |entry: &ManifestEntry| match &entry.kind {
        EntryKind::File { digest, .. } => Ok(files[digest].clone()),
        EntryKind::Directory | EntryKind::Symlink { .. } => Err(std::io::ErrorKind::InvalidInput.into()),
    };
    let releases = manifests.each_ref().map(|manifest| Release { manifest, build: &build });
    let began = monotonic();
    let relup = DerivedRelup::between(releases, &Appups::default(), &mut read)?;
    let took = monotonic().since(began);
    let changes = relup.up.changes;
    ensure!(
        changes.loads.len() == CHANGED_MODULES && changes.restart.is_empty(),
        "unexpected result: {changes:?}"
    );
    Ok(Figure::cost(ANALYSIS, took.as_secs_f64() * 1000.0, "ms").with_target(1500.0))
}

fn name(number: usize) -> String {
    format!("module_{number:04}")
}

/// Compiling 3,000 modules takes minutes, so they are copies of one with other names of the same length.
async fn compile(toolchain: &Toolchain, directory: &Path, factor: u32) -> anyhow::Result<Vec<u8>> {
    let mut source = "-module(module_this).\n-compile([export_all, nowarn_export_all]).\n".to_owned();
    for number in 0..FUNCTIONS {
        writeln!(
            source,
            "f{number}(#{{items := Items}} = Order, Options) ->
                Total = lists:sum([Price * {factor} || {{_, Price}} <- Items, Price > {number}]),
                case proplists:get_value(mode, Options, {{plain, <<\"text {number}\">>}}) of
                    {{plain, Text}} -> {{ok, Order#{{total => Total, label => <<Text/binary, \"!\">>}}}};
                    Other -> module_last:f{number}(Order, [Other])
                end."
        )?;
    }
    fs::write(directory.join("module_this.erl"), source)?;
    toolchain.run(directory, "erlc +deterministic module_this.erl").await?;
    Ok(fs::read(directory.join("module_this.beam"))?)
}

fn manifest(
    version: &str,
    first: &[u8],
    others: &[u8],
    files: &mut HashMap<Digest, Vec<u8>>,
) -> anyhow::Result<Manifest> {
    let rel =
        format!(r#"{{release, {{"shop", "{version}"}}, {{erts, "13"}}, [{{sasl, "4"}}, {{shop, "1"}}]}}."#);
    let mut all = vec![
        (format!("releases/{version}/shop.rel"), rel.into_bytes()),
        (format!("releases/{version}/start.boot"), Vec::new()),
        ("lib/sasl-4/ebin/sasl.app".to_owned(), b"{application, sasl, []}.".to_vec()),
        ("lib/shop-1/ebin/shop.app".to_owned(), b"{application, shop, []}.".to_vec()),
    ];
    for number in 0..MODULES {
        let mut module = if number < CHANGED_MODULES { first } else { others }.to_vec();
        for (placeholder, name) in
            [(b"module_this", name(number)), (b"module_last", name(number.saturating_sub(1)))]
        {
            let at =
                module.windows(name.len()).position(|part| part == placeholder).context("no placeholder")?;
            module[at..at + name.len()].copy_from_slice(name.as_bytes());
        }
        // Release tools compress modules when they strip them.
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(&module)?;
        all.push((format!("lib/shop-1/ebin/{}.beam", name(number)), packed.finish()?));
    }
    let mut entries = Vec::new();
    for (path, content) in all {
        let digest = Digest::of(&content);
        let kind = EntryKind::File { mode: Mode::from_bits(0o644), size: content.len() as u64, digest };
        entries.push(ManifestEntry { path: path.parse()?, kind });
        files.insert(digest, content);
    }
    Ok(Manifest::new("shop".parse()?, version.parse()?, entries)?)
}

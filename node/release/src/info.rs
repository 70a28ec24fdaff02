//! Summarizes a release and its contents from the manifest and the files that describe it.

use crate::elf::{ElfFile, Hardening, is_elf};
use crate::ids::{ApplicationName, ErtsVersion, ReleaseName, ReleaseVersion};
use crate::manifest::{EntryKind, Manifest, ManifestEntry};
use crate::rel::{Application, Rel};
use crate::relup::Relup;
use crate::terms::{FormatError, MAX_BYTES, Term, consult_one};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;

/// A summary of a release, so that plans and operators do not have to open its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseInfo {
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    pub erts: ErtsVersion,
    /// Whether the release bundles that ERTS.
    pub includes_erts: bool,
    /// In the order of the `.rel` file.
    pub applications: Vec<Application>,
    /// The applications that it starts as `permanent` rather than just loading.
    pub permanent: BTreeSet<ApplicationName>,
    /// Whether it includes `sasl`, which provides the release handler that hot upgrades require.
    pub has_sasl: bool,
    /// Versions from which its relup upgrades without restarting the emulator.
    pub hot_up_from: BTreeSet<ReleaseVersion>,
    /// Versions to which its relup downgrades without restarting the emulator.
    pub hot_down_to: BTreeSet<ReleaseVersion>,
    pub configuration: Configuration,
    /// Unpacked, in bytes.
    pub size: u64,
    pub files: u64,
}

/// How a release ships its system configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Configuration {
    /// `sys.config` exists and is ready to use.
    Ready,
    /// There is only `sys.config.src`, which the start script renders. A hot upgrade that did not render it first
    /// would erase the applications' environment.
    Template,
    /// Neither file exists.
    Absent,
}

/// The files do not form a usable release.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ReleaseError {
    #[error("cannot read {path} in the release")]
    Content { path: String, source: io::Error },
    #[error("{path} in the release is malformed")]
    #[diagnostic(forward(source))]
    Format { path: String, source: FormatError },
    #[error("{path} is missing")]
    #[diagnostic(help("rebuild the release"))]
    Missing { path: String },
    #[error("{path} describes {found} instead")]
    #[diagnostic(help("rebuild the release in a clean directory"))]
    Describes { path: String, found: String },
    #[error("application {application} is missing: there is no {path}")]
    #[diagnostic(help("build the release with include_erts and without system_libs or dev_mode settings"))]
    MissingApplication { application: Application, path: String },
    #[error("there is no boot file in releases/{version}")]
    #[diagnostic(help("rebuild the release"))]
    NoBootFile { version: ReleaseVersion },
}

impl ReleaseInfo {
    /// Builds the summary for a manifest. `read` must return an entry's content, already verified against the
    /// manifest. Fails if the release's `.rel` file is missing, unreadable or for another release, or lists a missing
    /// part.
    pub fn extract(
        manifest: &Manifest,
        mut read: impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    ) -> Result<Self, ReleaseError> {
        let rel_path = manifest.rel_path();
        let content = content(manifest, &rel_path, &mut read)?
            .ok_or_else(|| ReleaseError::Missing { path: rel_path.clone() })?;
        let rel = Rel::parse(&content).map_err(|source| format(&rel_path, source))?;
        if rel.name != *manifest.name() || rel.version != manifest.built_as() {
            let found = format!("{} {}", rel.name, rel.version);
            return Err(ReleaseError::Describes { path: rel_path, found });
        }
        check_parts(manifest, &rel)?;
        let relup = relup(manifest, &mut read)?;
        Ok(Self {
            includes_erts: manifest.entry(&format!("erts-{}/bin/erlexec", rel.erts)).is_some(),
            has_sasl: rel.application("sasl").is_some(),
            hot_up_from: relup.as_ref().map(Relup::hot_up_from).unwrap_or_default(),
            hot_down_to: relup.as_ref().map(Relup::hot_down_to).unwrap_or_default(),
            configuration: configuration(manifest),
            size: manifest.size(),
            files: manifest.file_count() as u64,
            name: rel.name,
            version: manifest.version().clone(),
            erts: rel.erts,
            applications: rel.applications,
            permanent: rel.permanent,
        })
    }
}

fn format(path: &str, source: FormatError) -> ReleaseError {
    ReleaseError::Format { path: path.to_owned(), source }
}

/// The content of the file at `path`; `None` if there is none.
pub fn content(
    manifest: &Manifest,
    path: &str,
    read: &mut impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
) -> Result<Option<Vec<u8>>, ReleaseError> {
    let Some(entry) = manifest.entry(path).filter(|entry| matches!(entry.kind, EntryKind::File { .. }))
    else {
        return Ok(None);
    };
    // The manifest is untrusted and could list a relup of any size.
    if entry.size() > MAX_BYTES as u64 {
        let source = io::ErrorKind::FileTooLarge.into();
        return Err(ReleaseError::Content { path: path.to_owned(), source });
    }
    read(entry).map(Some).map_err(|source| ReleaseError::Content { path: path.to_owned(), source })
}

/// Checks that the release contains a boot file and every application in the `.rel` file.
fn check_parts(manifest: &Manifest, rel: &Rel) -> Result<(), ReleaseError> {
    for application in &rel.applications {
        let path = format!("lib/{application}/ebin/{}.app", application.name);
        if manifest.entry(&path).is_none() {
            return Err(ReleaseError::MissingApplication { application: application.clone(), path });
        }
    }
    let boot_files = [rel.name.as_str(), "start"].map(|stem| format!("releases/{}/{stem}.boot", rel.version));
    if boot_files.iter().any(|path| manifest.entry(path).is_some()) {
        Ok(())
    } else {
        Err(ReleaseError::NoBootFile { version: rel.version.clone() })
    }
}

/// The release's relup, if it has a usable one. `read` is as for [`ReleaseInfo::extract`].
pub fn relup(
    manifest: &Manifest,
    read: &mut impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
) -> Result<Option<Relup>, ReleaseError> {
    // It names the version that the release was built as, which is another release to the cluster.
    if manifest.label().is_some() {
        return Ok(None);
    }
    let path = manifest.own_path("relup");
    let Some(content) = content(manifest, &path, read)? else { return Ok(None) };
    let relup = Relup::parse(&content).map_err(|source| format(&path, source))?;
    if relup.version == *manifest.version() {
        Ok(Some(relup))
    } else {
        Err(ReleaseError::Describes { path, found: format!("version {}", relup.version) })
    }
}

fn configuration(manifest: &Manifest) -> Configuration {
    let has = |name: &str| manifest.entry(&manifest.own_path(name)).is_some();
    if has("sys.config") {
        Configuration::Ready
    } else if has("sys.config.src") {
        Configuration::Template
    } else {
        Configuration::Absent
    }
}

/// The size limit for a binary, in bytes. `beam.smp` is 5 MB, or 40 MB with debug information.
const MAX_BINARY: u64 = 256 << 20;

/// Details of a release that are not in its manifest and are computed from the files themselves.
#[derive(Clone, Debug, PartialEq)]
pub struct Contents {
    pub info: ReleaseInfo,
    pub relup: Option<Relup>,
    /// Programs of the runtime system, and shared objects of the applications.
    pub binaries: Vec<Binary>,
    /// The providers and templates that produce the configuration at boot. Empty if `sys.config` is complete.
    pub config_providers: Vec<String>,
}

/// A native binary of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binary {
    pub path: String,
    pub kind: BinaryKind,
    /// `None` if the file cannot be parsed.
    pub file: Option<ElfFile>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BinaryKind {
    /// Runs or starts the VM.
    Runtime,
    /// A library of functions that a module loads into the VM.
    Nif,
    /// A port driver, or a library that one needs.
    SharedObject,
    /// A program that an application starts.
    Program,
}

impl Contents {
    /// Reads the contents of a release. `read` and errors are as for [`ReleaseInfo::extract`]; a binary or
    /// configuration that cannot be parsed is not an error.
    pub fn read(
        manifest: &Manifest,
        mut read: impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    ) -> Result<Self, ReleaseError> {
        let info = ReleaseInfo::extract(manifest, &mut read)?;
        let relup = relup(manifest, &mut read)?;
        let config_providers = config_providers(manifest, &mut read)?;
        let mut binaries = Vec::new();
        for entry in manifest.entries() {
            binaries.extend(binary(entry, &mut read)?);
        }
        Ok(Self { info, relup, binaries, config_providers })
    }
}

impl Binary {
    #[must_use]
    pub fn hardening(&self) -> Option<&Hardening> {
        self.file.as_ref().map(|file| &file.hardening)
    }
}

fn binary(
    entry: &ManifestEntry,
    read: &mut impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
) -> Result<Option<Binary>, ReleaseError> {
    let path = entry.path.as_str();
    if !may_be_binary(entry) {
        return Ok(None);
    }
    let failed = |source| ReleaseError::Content { path: path.to_owned(), source };
    let content = read(entry).map_err(failed)?;
    if !is_elf(&content) {
        return Ok(None);
    }
    let file = ElfFile::parse(&content).ok();
    let kind = match &file {
        _ if path.starts_with("erts-") => BinaryKind::Runtime,
        Some(file) if file.is_nif => BinaryKind::Nif,
        Some(file) if file.interpreter.is_some() => BinaryKind::Program,
        Some(_) | None => BinaryKind::SharedObject,
    };
    Ok(Some(Binary { path: path.to_owned(), kind, file }))
}

/// Decides by path and permissions, so that most files need not be read.
fn may_be_binary(entry: &ManifestEntry) -> bool {
    let EntryKind::File { mode, size, .. } = &entry.kind else { return false };
    let path = entry.path.as_str();
    let named = entry.path.file_name().ends_with(".so") || entry.path.file_name().contains(".so.");
    let placed = (path.starts_with("erts-") && path.contains("/bin/")) || path.starts_with("lib/");
    placed && (named || mode.is_executable()) && (64..=MAX_BINARY).contains(size)
}

fn config_providers(
    manifest: &Manifest,
    read: &mut impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
) -> Result<Vec<String>, ReleaseError> {
    let file = |name: &str| manifest.own_path(name);
    let mut providers = Vec::new();
    if let Some(config) = content(manifest, &file("sys.config"), read)? {
        providers.extend(consult_one(&config).iter().flat_map(elixir_providers));
    }
    for template in ["sys.config.src", "vm.args.src"] {
        if manifest.entry(&file(template)).is_some() {
            providers.push(format!("{template} (rendered by the start script)"));
        }
    }
    Ok(providers)
}

/// The names of the config providers in a configuration generated by mix, as Elixir prints them.
#[must_use]
pub fn elixir_providers(configuration: &Term) -> Vec<String> {
    let Some(Term::Map(fields)) = provider_init(configuration) else { return Vec::new() };
    let providers = fields.iter().find(|(key, _)| key.as_atom() == Some("providers")).map(|(_, value)| value);
    let listed = providers.and_then(Term::as_list).unwrap_or_default();
    let name = |provider: &Term| {
        let module = provider.as_tuple()?.first()?.as_atom()?;
        Some(module.strip_prefix("Elixir.").unwrap_or(module).to_owned())
    };
    listed.iter().filter_map(name).collect()
}

/// The value in `{elixir, [{config_provider_init, VALUE} | _]}`. If present, config providers complete
/// the configuration at boot.
#[must_use]
pub fn provider_init(configuration: &Term) -> Option<&Term> {
    configuration.get("elixir")?.get("config_provider_init")
}

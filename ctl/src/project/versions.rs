//! The versions of Elixir and OTP that a project names or requires.

use super::build::Build;
use super::dockerfile;
use super::tool::{Tool, code_of, own_ancestors};
use crate::files;
use crate::output::human::version_numbers as numbers;
use regex::Regex;
use relupd_core::{Message, message};
use relupd_release::saved;
use std::fmt;
use std::path::Path;
use std::sync::LazyLock;
use toml_edit::DocumentMut;

/// The files of version managers, in mise's order of precedence. asdf reads only the last.
const FILES: [&str; 7] = [
    ".mise.toml",
    "mise.toml",
    "mise/config.toml",
    ".mise/config.toml",
    ".config/mise.toml",
    ".config/mise/config.toml",
    ".tool-versions",
];

/// The versions of Elixir and OTP. A version may be partial, such as `27`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) elixir: Option<String>,
    pub(crate) otp: Option<String>,
}

impl Versions {
    /// Reads the versions from an image's tag. Knows the tags of hexpm's images and of the official ones.
    pub(crate) fn of_image(image: &str) -> Self {
        static PATTERNS: LazyLock<[Regex; 2]> = LazyLock::new(|| {
            [
                r"(?:^|/)elixir:(\d[\d.]*(?:-rc\.\d+)?)",
                r"(?:(?:^|/)erlang:|-erlang-|[-:]otp-)(\d[\d.]*(?:-rc\d+)?)",
            ]
            .map(regex)
        });
        if image.is_empty() {
            return Self::default();
        }
        let [elixir, otp] = PATTERNS.each_ref().map(|pattern| Some(pattern.captures(image)?[1].to_owned()));
        Self { elixir, otp }
    }

    /// Reads the versions from lines such as `otp 27.3`.
    pub(crate) fn of_probe(output: &str) -> Self {
        Self { elixir: find(r"(?m)^elixir (\S+)", output), otp: find(r"(?m)^otp (\d[\w.-]*)", output) }
    }

    /// Reads the versions from the paths in a release, which show only the major version of OTP.
    pub(crate) fn of_release<'p>(paths: impl Iterator<Item = &'p str> + Clone) -> Self {
        /// The difference between the major versions of OTP and ERTS. OTP 25 has ERTS 13.
        const OTP_AHEAD_OF_ERTS: u32 = 12;
        let version = |prefix| paths.clone().find_map(|path| path.strip_prefix(prefix)?.split('/').next());
        let erts = version("erts-").and_then(|erts| numbers(erts).first().copied());
        let otp = erts.map(|erts| erts.saturating_add(OTP_AHEAD_OF_ERTS).to_string());
        Self { elixir: version("lib/elixir-").map(str::to_owned), otp }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn or(self, other: Self) -> Self {
        Self { elixir: self.elixir.or(other.elixir), otp: self.otp.or(other.otp) }
    }

    /// Elixir's minor version, and OTP's major one.
    pub(crate) fn series(&self) -> Self {
        let first = |version: &String, parts| Vec::from_iter(version.split('.').take(parts)).join(".");
        Self {
            elixir: self.elixir.as_ref().map(|one| first(one, 2)),
            otp: self.otp.as_ref().map(|one| first(one, 1)),
        }
    }

    /// Whether `found` contradicts none of these versions.
    pub(crate) fn allows(&self, found: &Self) -> bool {
        let agrees = |named: &Option<String>, found: &Option<String>| {
            let Some((named, found)) = named.as_ref().zip(found.as_ref()) else { return true };
            let is_only_major = !found.contains('.') && named.starts_with(&format!("{found}."));
            found == named || found.starts_with(&format!("{named}.")) || is_only_major
        };
        agrees(&self.elixir, &found.elixir) && agrees(&self.otp, &found.otp)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let elixir = self.elixir.iter().map(|version| format!("Elixir {version}"));
        let otp = self.otp.iter().map(|version| format!("OTP {version}"));
        formatter.write_str(&Vec::from_iter(elixir.chain(otp)).join(" and "))
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    /// What a version manager or the Dockerfile selects.
    pub(crate) named: Versions,
    files: Vec<&'static str>,
    invalid: Option<&'static str>,
    /// The oldest that mix.exs or rebar.config accepts.
    pub(crate) oldest: Versions,
    /// A requirement such as `~> 1.18.1` also excludes later minor versions.
    only_series: Versions,
}

impl Wanted {
    /// What a build is compared with. An image in the spec does not excuse a difference from the Dockerfile.
    pub(crate) fn by_all_files(project: &Path, build: &Build) -> Self {
        Self::of(project, &Build { image: None, ..build.clone() })
    }

    pub(crate) fn of(project: &Path, build: &Build) -> Self {
        let mut wanted = Self::default();
        let top = own_ancestors(project).position(|directory| directory.join(".git").exists());
        for directory in project.ancestors().take(top.unwrap_or_default() + 1) {
            for file in FILES {
                let Ok(bytes) = files::read(&directory.join(file), files::MAX_TEXT_MIB) else { continue };
                let text = saved::lossy_text(&bytes);
                match of_manager(file, &text) {
                    Some(versions) => wanted.add(file, versions),
                    None => wanted.invalid = Some(file),
                }
            }
        }
        // An image in the spec takes the place of the Dockerfile's.
        if build.image.is_none()
            && let Some(tool) = build.tool_in(project)
        {
            for file in dockerfile::NAMES {
                let image = dockerfile::base_image(&code_of(&project.join(file)), tool);
                wanted.add(file, Versions::of_image(&image.unwrap_or_default()));
            }
        }
        let rebar = code_of(&project.join("rebar.config"));
        wanted.oldest.otp = find(r#"\b(?:minimum|require_min)_otp_vsn\s*,\s*"(\d+)"#, &rebar);
        if build.tool_in(project) == Some(Tool::Mix) {
            let mix = code_of(&project.join("mix.exs"));
            wanted.oldest.elixir = find(r#"\belixir\w*:?\s+"(?:~>|>=|==)?\s*(\d+(?:\.\d+)+)"#, &mix);
            wanted.only_series.elixir = find(r#"\belixir\w*:?\s+"~>\s*(\d+\.\d+)\.\d+""#, &mix);
            let exact = find(r#"\belixir\w*:?\s+"(?:==)?\s*(\d+\.\d+\.\d+)""#, &mix);
            wanted.add("mix.exs", Versions { elixir: exact, otp: None });
        }
        wanted
    }

    fn add(&mut self, file: &'static str, versions: Versions) {
        let merged = self.named.clone().or(versions);
        if merged != self.named {
            self.named = merged;
            self.files.push(file);
        }
    }

    /// The requirement that these versions fail, and the version that fails it.
    pub(crate) fn unmet<'v>(&self, found: &'v Versions) -> Option<(String, &'v str)> {
        for (name, oldest, found) in
            [("Elixir", &self.oldest.elixir, &found.elixir), ("OTP", &self.oldest.otp, &found.otp)]
        {
            if let Some((oldest, found)) = oldest.as_ref().zip(found.as_ref())
                && numbers(found) < numbers(oldest)
            {
                return Some((format!("{name} {oldest} or newer"), found));
            }
        }
        if self.only_series.allows(found) {
            return None;
        }
        let elixir = found.elixir.as_deref()?;
        Some((self.only_series.to_string(), elixir))
    }

    pub(crate) fn accepts(&self, found: &Versions) -> bool {
        self.named.allows(found) && self.unmet(found).is_none()
    }

    /// A warning if `source` has other versions than the project names, or may have.
    pub(crate) fn difference(&self, found: &Versions, source: &str, remedy: &str) -> Option<Message> {
        if let Some(file) = self.invalid {
            return Some(message!(
                "warning: {file} is not valid TOML, so its versions are ignored; {source} has {found}"
            ));
        }
        if self.named.allows(found) {
            return None;
        }
        let files = self.files.join(" and ");
        Some(
            message!("warning: the project names {} in {files}, but {source} has {found}", self.named; hint: "{remedy}"),
        )
    }
}

/// Parses a version manager's file. `None` if it is invalid. Values such as `latest` and `ref:main` name no version.
fn of_manager(file: &str, text: &str) -> Option<Versions> {
    let tools = ["elixir", "erlang"];
    let [elixir, erlang] = if file.ends_with(".toml") {
        let document: DocumentMut = text.parse().ok()?;
        tools.map(|tool| of_mise(&document, tool).unwrap_or_default())
    } else {
        tools.map(|tool| find(&format!(r"(?m)^\s*{tool}[^\S\n]+(\S+)"), text).unwrap_or_default())
    };
    let version =
        |text: &str| find(r"^(?:prefix:|(?:ref:)?(?:v|OTP-))?(\d+(?:\.\d+)*(?:-rc\.?\d+)?)", text.trim());
    Some(Versions {
        elixir: version(&elixir),
        otp: version(&erlang).or_else(|| find(r"-otp-(\d+)", &elixir)),
    })
}

fn of_mise(document: &DocumentMut, tool: &str) -> Option<String> {
    let tools = document.get("tools")?.as_table_like()?;
    // A name may start with its backend, as in `core:erlang`.
    let (_, entry) = tools.iter().find(|(name, _)| name.rsplit(':').next() == Some(tool))?;
    let first = entry.get(0).unwrap_or(entry);
    let version = first.get("version").unwrap_or(first);
    // A number is taken as it was written, because 1.20 is not 1.2.
    Some(version.as_str().map_or_else(|| version.to_string(), str::to_owned))
}

fn find(pattern: &str, text: &str) -> Option<String> {
    if text.is_empty() {
        return None;
    }
    Some(regex(pattern).captures(text)?[1].to_owned())
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the patterns are constants")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn wanted(files: &[(&str, &str)]) -> Wanted {
        let top = tempfile::tempdir().unwrap();
        let project = top.path().join("shop");
        std::fs::create_dir(&project).unwrap();
        for (name, text) in [("../.git", ""), ("mix.exs", "")].iter().chain(files) {
            std::fs::write(project.join(name), text).unwrap();
        }
        Wanted::of(&project, &Build::default())
    }

    #[test]
    fn each_file_that_names_a_toolchain_is_read() {
        let dockerfile = "ARG V=1.18.4\nFROM hexpm/elixir:${V}-erlang-27.3-alpine-3.21.3\nRUN mix release";
        for file in [
            (".tool-versions", "# elixir 1.0\nnodejs 22\nerlang\t27.3 26.2\nelixir 1.18.4-otp-27 # new"),
            ("../.tool-versions", "\u{feff}elixir 1.18.4\r\nerlang 27.3\r\n"),
            ("mise.toml", "[tools]\nerlang = ['27.3', '26']\nelixir = { version = '1.18.4-otp-27' }"),
            (".mise.toml", "tools = { 'core:erlang' = 'prefix:27.3', elixir = '1.18.4' }"),
            (".tool-versions", "elixir ref:v1.18.4\nerlang ref:OTP-27.3"),
            ("Dockerfile", dockerfile),
        ] {
            assert_eq!(wanted(&[file]).named.to_string(), "Elixir 1.18.4 and OTP 27.3", "{file:?}");
        }
        let both = wanted(&[("Dockerfile", dockerfile), (".tool-versions", "elixir 1.17.3\nerlang latest")]);
        assert_eq!(both.named.to_string(), "Elixir 1.17.3 and OTP 27.3");
    }

    #[test]
    fn other_versions_than_the_named_ones_are_reported() {
        let wanted = wanted(&[(".tool-versions", "elixir 1.18\nerlang 27.3.4")]);
        let differs = |found: Versions| wanted.difference(&found, "it", "").is_some();
        assert!(!differs(Versions::of_probe("elixir 1.18.4\notp 27.3.4.1")));
        assert!(differs(Versions::of_probe("elixir 1.18.4\notp 27.3")));
        assert!(differs(Versions::of_probe("elixir 1.180.0\notp 27.3.4")));
        assert!(!differs(Versions::of_release(["erts-15.2/bin", "lib/elixir-1.18.0/ebin"].into_iter())));
        assert!(differs(Versions::of_release(["erts-16.0/bin", "lib/elixir-1.18.0/ebin"].into_iter())));
    }

    #[test]
    fn a_version_without_quotes_is_read_as_written_or_reported() {
        assert_eq!(wanted(&[("mise.toml", "tools.elixir = 1.20")]).named.to_string(), "Elixir 1.20");
        let invalid = wanted(&[("mise.toml", "tools.erlang = 27.3.4")]);
        assert!(invalid.difference(&Versions::default(), "it", "").unwrap().text.contains("not valid TOML"));
    }

    #[test]
    fn a_requirement_may_exclude_newer_versions() {
        let newer = Versions::of_probe("elixir 1.19.0");
        assert!(wanted(&[("mix.exs", "elixir: \"~> 1.18\"")]).accepts(&newer));
        assert!(!wanted(&[("mix.exs", "elixir: \"~> 1.18.1\"")]).accepts(&newer));
    }
}

//! The build tools, and the shell commands with which each makes a release.

use crate::error::Context as _;
use relupd_release::saved;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Where deploys build, within the project.
pub(crate) const WORK: &str = "_build/relupd";

/// Begins a cookie that the project did not choose.
pub(crate) const COOKIE_PREFIX: &str = "relupctl";

/// Prints a checksum of the dependencies that a mix project asks for, and of those that it has.
const DEPENDENCIES: &str =
    "cksum mix.exs mix.lock apps/*/mix.exs deps/*/mix.exs deps/*/.hex deps/*/.git/HEAD 2>&1 | cksum";

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tool {
    Mix,
    Rebar3,
    #[serde(rename = "erlang.mk")]
    #[value(name = "erlang.mk")]
    ErlangMk,
    Gleam,
}

/// A shell script, and the pattern for the archive or directory that it writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recipe {
    pub(crate) script: String,
    pub(crate) output: String,
}

impl Tool {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mix => "mix",
            Self::Rebar3 => "rebar3",
            Self::ErlangMk => "erlang.mk",
            Self::Gleam => "gleam",
        }
    }

    pub(crate) const fn program(self) -> &'static str {
        match self {
            Self::ErlangMk => "make",
            Self::Mix | Self::Rebar3 | Self::Gleam => self.name(),
        }
    }

    /// The tools that have a project in this directory. A deploy uses the first, unless the spec names another.
    pub(crate) fn all_in(directory: &Path) -> Vec<Self> {
        let has = |file| directory.join(file).is_file();
        let includes_erlang_mk = |line: &str| line.contains("include") && line.contains("erlang.mk");
        let found = [
            (Self::Mix, has("mix.exs")),
            (Self::Rebar3, has("rebar.config")),
            (Self::ErlangMk, code_of(&directory.join("Makefile")).lines().any(includes_erlang_mk)),
            (Self::Gleam, has("gleam.toml")),
        ];
        found.into_iter().filter(|(_, is_there)| *is_there).map(|(tool, _)| tool).collect()
    }

    /// The project that contains a directory. For an application of an umbrella, that is the umbrella.
    pub(crate) fn around(directory: &Path) -> anyhow::Result<(Self, PathBuf)> {
        let own = || own_ancestors(directory);
        let project = |directory: &Path| Some((*Self::all_in(directory).first()?, directory.to_owned()));
        let nearest = own().find_map(project);
        let nearest = nearest.with_context(|| {
            format!("there is no mix, rebar3, erlang.mk or Gleam project in {} or above", directory.display())
        })?;
        let apps = nearest.1.parent().filter(|parent| parent.ends_with("apps"));
        let umbrella = apps.and_then(Path::parent).filter(|umbrella| own().any(|one| one == *umbrella));
        Ok(umbrella.and_then(project).unwrap_or(nearest))
    }

    /// Returns the recipe for a release. It first empties the release's directory, in which the tools leave old files.
    pub(crate) fn recipe(self, project: &Path, release: &str) -> Recipe {
        let output = format!("{WORK}/rel/{release}");
        let lines = match self {
            Self::Mix => mix_lines(project, release, &output),
            Self::Rebar3 => vec![
                if_backdated("rebar3 as prod clean"),
                format!("rebar3 as prod release --relname {release} --output-dir \"$PWD/{WORK}/rel\""),
            ],
            Self::ErlangMk => erlang_mk_lines(project),
            Self::Gleam => vec![
                "gleam export erlang-shipment".to_owned(),
                // A build host gets nothing but the project and this script.
                format!("cat >{WORK}/release.escript <<'END'\n{}END", include_str!("gleam_release.escript")),
                format!("escript {WORK}/release.escript {release} {output}"),
            ],
        };
        let before = format!("rm -rf {output}; mkdir -p {WORK}; touch {WORK}/began");
        Recipe { script: format!("{before}\n{}\nmv {WORK}/began {WORK}/built", lines.join("\n")), output }
    }
}

/// A directory and those above it, as far as they are this user's to trust. Anybody can leave a project in a shared
/// directory such as `/tmp`, and its code would run as this user.
pub(super) fn own_ancestors(directory: &Path) -> impl Iterator<Item = &Path> {
    let is_shared =
        |path: &Path| path.metadata().is_ok_and(|found| found.permissions().mode() & 0o1002 == 0o1002);
    directory.ancestors().take_while(move |one| *one == directory || !is_shared(one))
}

/// Runs a command if a source file or directory was replaced since the last build by one with an older date, as `mv`, `cp -p` and
/// `rsync` can do. The tools go by that date, and would keep the earlier module.
fn if_backdated(command: &str) -> String {
    let files = format!(
        "find lib src include config apps _checkouts/*/src -cnewer {WORK}/built ! -newer {WORK}/built"
    );
    format!("[ -z \"$({files} 2>/dev/null)\" ] || {command}")
}

/// Returns the script for erlang.mk. relx finds an application by its directory's name, and a checkout may have any name.
fn erlang_mk_lines(project: &Path) -> Vec<String> {
    let makefile = code_of(&project.join("Makefile"));
    let mut assignments = makefile.lines().filter_map(|line| line.split_once('='));
    let name =
        assignments.find(|(variable, _)| variable.trim_end_matches([' ', '\t', ':', '?']) == "PROJECT");
    let name = name.and_then(|(_, value)| value.split_whitespace().next()).unwrap_or("project");
    vec![
        if_backdated("make clean"),
        format!("rm -rf {WORK}/lib; mkdir {WORK}/lib; ln -s \"$PWD\" {WORK}/lib/{}", quoted(name)),
        format!(
            "ERL_LIBS=\"$PWD/{WORK}/lib${{ERL_LIBS:+:$ERL_LIBS}}\" make all RELX_OUTPUT_DIR={WORK}/rel RELX_TAR=0"
        ),
        format!("rm -r {WORK}/lib"),
    ]
}

fn mix_lines(project: &Path, release: &str, output: &str) -> Vec<String> {
    let says = |file: &Path, text: &str| code_of(&project.join(file)).contains(text);
    let mut lines = vec!["export MIX_ENV=prod".to_owned()];
    let entries = fs::read_dir(project.join("apps")).into_iter().flatten().flatten();
    let apps = entries.map(|app| Path::new("apps").join(app.file_name()));
    let mut all = Vec::from_iter(apps.chain([PathBuf::from(".")]));
    all.sort();
    // An alias may fetch more than mix's dependencies, and a path dependency may change its own.
    let may_need_more =
        |app: &PathBuf| ["\"deps.get\":", " path:"].iter().any(|text| says(&app.join("mix.exs"), text));
    let fetch = fetch_dependencies(project);
    lines.push(if all.iter().any(may_need_more) { fetch } else { unless_fetched(&fetch) });
    lines.push(if_backdated("mix compile --force"));
    // Assets can depend on compiled code. An umbrella's own alias covers its applications.
    let has_alias = |app: &&PathBuf| says(&app.join("mix.exs"), "\"assets.deploy\":");
    let with_assets: Vec<_> = match all.iter().find(has_alias) {
        Some(root) if root == Path::new(".") => vec![root],
        _ => all.iter().filter(has_alias).collect(),
    };
    if !with_assets.is_empty() {
        lines.push("mix compile".to_owned());
        for app in with_assets {
            lines.push(format!("(cd {} && mix assets.deploy)", quoted(&app.to_string_lossy())));
        }
    } else if says(Path::new("config/prod.exs"), "cache_static_manifest")
        && project.join("priv/static").is_dir()
    {
        lines.push("mix do compile + phx.digest".to_owned());
    }
    // mix keeps a cookie that it finds, unless the project sets one. Older versions ask before they replace it.
    lines.push(format!(
        "mkdir -p {output}/releases
         {{ printf {COOKIE_PREFIX}; head -c 34 /dev/urandom | base64 | tr +/ _- | tr -d '\\n'; }} >{output}/releases/COOKIE"
    ));
    // A project that lists no releases has only one, which cannot be named.
    let name = if says(Path::new("mix.exs"), "releases:") { release } else { "" };
    lines.push(format!("printf 'y\\ny\\ny\\n' | mix release {name} --overwrite --path {output}"));
    lines.push(format!("{DEPENDENCIES} >{WORK}/dependencies"));
    lines
}

fn fetch_dependencies(project: &Path) -> String {
    if !project.join("mix.lock").exists() {
        return "mix deps.get --only prod".to_owned();
    }
    // Elixir ignores the option before 1.15, and rewrites the lock.
    format!(
        "cp mix.lock {WORK}/mix.lock; mix deps.get --only prod --check-locked
         cmp -s mix.lock {WORK}/mix.lock || {{
             cp {WORK}/mix.lock mix.lock; echo 'mix.lock is out of date: run mix deps.get, and commit it' >&2; exit 1
         }}"
    )
}

/// Skips `fetch` if the last build succeeded with the same dependencies. Fetching starts a VM and asks the registry.
fn unless_fetched(fetch: &str) -> String {
    format!(
        "fetched=$(cat {WORK}/dependencies 2>/dev/null || true); rm -f {WORK}/dependencies
         if [ \"$fetched\" != \"$({DEPENDENCIES})\" ]; then {fetch}; fi"
    )
}

/// The text of a source file, with empty lines in place of its comment lines; empty if it cannot be read.
pub(crate) fn code_of(path: &Path) -> String {
    let text = saved::lossy_text(&fs::read(path).unwrap_or_default());
    let comment = match path.extension().and_then(|end| end.to_str()) {
        Some("config" | "erl" | "script" | "src") => "%",
        Some("gleam") => "//",
        Some(_) | None => "#",
    };
    text.split_inclusive('\n')
        .map(|line| if line.trim_start().starts_with(comment) { "\n" } else { line })
        .collect()
}

/// Makes the text one word for a POSIX shell, with quotes if it needs any.
pub(crate) fn quoted(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).expect("only a NUL byte can be refused").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_are_built_where_the_alias_is() {
        let project = tempfile::tempdir().unwrap();
        let web = project.path().join("apps/it's web");
        fs::create_dir_all(&web).unwrap();
        fs::write(project.path().join("mix.exs"), "# \"assets.deploy\": []\nreleases: [shop: []]").unwrap();
        fs::write(web.join("mix.exs"), "\"assets.deploy\": [\"phx.digest\"]").unwrap();
        let (tool, root) = Tool::around(&web).unwrap();
        let script = tool.recipe(&root, "shop").script;
        assert!(
            script.contains("mix compile\n(cd \"apps/it's web\" && mix assets.deploy)\nmkdir "),
            "{script}"
        );
        assert!(script.contains("mix release shop --overwrite --path _build/relupd/rel/shop"));
    }

    #[test]
    fn dependencies_are_fetched_after_a_change_of_them_or_a_failed_build() {
        let project = tempfile::tempdir().unwrap();
        fs::write(project.path().join("mix.lock"), "%{}").unwrap();
        let fetches_after = |change: &str| {
            let script = Tool::Mix.recipe(project.path(), "shop").script;
            let mix = "mix() { echo \"$1\"; [ ! -e \"fails-$1\" ]; }";
            let mut shell = std::process::Command::new("sh");
            let ran = shell.args(["-ec", &format!("{mix}; {change}\n{script}")]).current_dir(&project);
            String::from_utf8(ran.output().unwrap().stdout).unwrap()
        };
        for (change, expected) in [
            ("mkdir -p deps/plug; echo 1 >deps/plug/.hex", "deps.get\nrelease\n"),
            ("true", "release\n"),
            ("echo plug >mix.exs", "deps.get\nrelease\n"),
            ("echo 2 >mix.lock", "deps.get\nrelease\n"),
            ("echo 2 >deps/plug/.hex", "deps.get\nrelease\n"),
            ("rm -r deps", "deps.get\nrelease\n"),
            ("touch fails-release", "release\n"),
            ("mv fails-release fails-deps.get", "deps.get\n"),
            ("rm fails-deps.get", "deps.get\nrelease\n"),
            ("echo '\"deps.get\": [\"cmd npm ci\"]' >mix.exs", "deps.get\nrelease\n"),
            ("true", "deps.get\nrelease\n"),
            ("echo '{:ui, path: \"ui\"}' >mix.exs", "deps.get\nrelease\n"),
            ("true", "deps.get\nrelease\n"),
        ] {
            assert_eq!(fetches_after(change), expected, "{change}");
        }
    }

    #[test]
    fn a_byte_order_mark_and_windows_line_endings_do_not_change_the_code() {
        let project = tempfile::tempdir().unwrap();
        let path = project.path().join("Dockerfile");
        fs::write(&path, "\u{feff}# syntax\r\nFROM erlang:27\r\n").unwrap();
        assert_eq!(code_of(&path), "\nFROM erlang:27\n");
    }

    #[test]
    fn every_tool_with_a_project_in_a_directory_is_found() {
        let project = tempfile::tempdir().unwrap();
        let after = |file: &str, text: &str| {
            fs::write(project.path().join(file), text).unwrap();
            Tool::all_in(project.path())
        };
        assert_eq!(after("Makefile", "# include erlang.mk\nall:"), []);
        assert_eq!(after("gleam.toml", ""), [Tool::Gleam]);
        assert_eq!(after("Makefile", "include ../erlang.mk"), [Tool::ErlangMk, Tool::Gleam]);
        assert_eq!(after("rebar.config", ""), [Tool::Rebar3, Tool::ErlangMk, Tool::Gleam]);
    }

    #[test]
    fn erlang_mk_finds_its_application_in_a_checkout_with_another_name() {
        let project = tempfile::tempdir().unwrap();
        let rule = "all:\n\tmkdir -p $(RELX_OUTPUT_DIR)/web\n\tcp \"$${ERL_LIBS%%:*}/shop/Makefile\" $(RELX_OUTPUT_DIR)/web";
        fs::write(project.path().join("Makefile"), format!("PROJECT_VERSION = 1\nPROJECT = shop\n{rule}\n"))
            .unwrap();
        let Recipe { script, output } = Tool::ErlangMk.recipe(project.path(), "web");
        let ran =
            std::process::Command::new("sh").args(["-ec", &script]).current_dir(&project).output().unwrap();
        assert!(ran.status.success() && project.path().join(output).join("Makefile").exists(), "{ran:?}");
    }

    #[test]
    fn a_project_in_a_shared_directory_above_is_not_found() {
        let shared = tempfile::tempdir().unwrap();
        let own = shared.path().join("apps/own");
        fs::create_dir_all(&own).unwrap();
        fs::write(shared.path().join("mix.exs"), "").unwrap();
        assert_eq!(Tool::around(&own).unwrap().1, shared.path());
        fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        assert!(Tool::around(&own).is_err());
        fs::write(own.join("rebar.config"), "").unwrap();
        assert_eq!(Tool::around(&own).unwrap(), (Tool::Rebar3, own));
    }
}

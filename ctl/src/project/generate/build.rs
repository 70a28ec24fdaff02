//! Drafts `[build]`, and finds assets that the build would leave out.

use super::draft::{Draft, string};
use crate::project::dockerfile;
use crate::project::inspect::facts::Facts;
use crate::project::tool::{Tool, code_of};
use std::path::Path;

/// Matches a step that installs or runs JavaScript packages.
const PACKAGE_MANAGER: &str = r"\b(?:npm|npx|pnpm|yarn|bun)\b";

/// `is_chosen` is whether the user has named the tool.
pub(crate) fn add(draft: &mut Draft, facts: &Facts, project: &Path, is_chosen: bool) {
    let (all, tool) = (Tool::all_in(project), facts.tool);
    let mut lines = Vec::new();
    if all.len() > 1 {
        let line = format!("tool = \"{}\"", tool.name());
        let others =
            Vec::from_iter(all.iter().filter(|other| **other != tool).map(|other| other.name())).join(" or ");
        let why = format!("the project can also use {others}; run init again with --tool to choose");
        lines.push(if is_chosen { line } else { draft.guess(&line, &why) });
    }
    if project.join("configure.ac").is_file() {
        lines.extend(after_configure(draft, facts, project));
    }
    if let Some(file) = dockerfile::NAMES.into_iter().find(|file| project.join(file).is_file()) {
        let text = code_of(&project.join(file));
        let [to_build, to_run] = dockerfile::packages(&text)
            .map(|names| (!names.is_empty()).then(|| format!("packages = {names:?}")));
        let why = format!("from {file}; the hosts may have other versions than its image");
        lines.extend(to_build.map(|line| draft.guess(&line, &why)));
        if let Some(line) = to_run {
            let line = draft.guess(&line, &why);
            draft.top_level(&line);
        }
        match dockerfile::image(&text, tool) {
            Ok(image) => {
                let why = format!("from {file}, without its RUN steps; only the cluster's builder uses it");
                lines.push(draft.guess(&format!("image = {}", string(&image)), &why));
            }
            Err(why) => draft.note(format!(
                "init took no image from {file}: {why}. To build on the cluster with a toolchain of your choice, set \
                 `image` in [build]"
            )),
        }
    }
    draft.section("[build]", &lines);
    match tool {
        Tool::Mix => {
            mix_assets(draft, facts, project);
            other_assets(draft, facts, project, &["client", "frontend", "webapp"]);
        }
        Tool::Rebar3 | Tool::ErlangMk | Tool::Gleam => {
            other_assets(draft, facts, project, &[".", "assets", "client", "frontend", "webapp"])
        }
    }
}

/// The build tool's files may depend on what `./configure` writes, which git ignores.
fn after_configure(draft: &mut Draft, Facts { tool, release, .. }: &Facts, project: &Path) -> Vec<String> {
    let (build, directory) = match tool {
        Tool::Mix => (
            format!("export MIX_ENV=prod; mix deps.get; mix release {release} --overwrite"),
            "_build/prod/rel",
        ),
        Tool::Rebar3 => (format!("rebar3 as prod release --relname {release}"), "_build/prod/rel"),
        Tool::ErlangMk => ("make".to_owned(), "_rel"),
        Tool::Gleam => return Vec::new(),
    };
    let generate = if project.join("autogen.sh").is_file() { "./autogen.sh" } else { "autoreconf -i" };
    let command = format!("test -e config.status || {{ {generate}; ./configure; }}; {build}");
    vec![
        draft.guess(
            &format!("command = {}", string(&command)),
            "the project has configure.ac; add your options",
        ),
        format!("archive = \"{directory}/{release}\""),
    ]
}

fn mix_assets(draft: &mut Draft, facts: &Facts, project: &Path) {
    let alias = |text: &str, name: &str| text.contains(&format!("\"assets.{name}\":"));
    // An umbrella's own alias covers its applications.
    let is_covered = facts.sources.get("mix.exs").is_some_and(|root| alias(root, "deploy"));
    for (file, text) in &facts.sources {
        let Some(assets) = file.strip_suffix("mix.exs").map(|directory| format!("{directory}assets")) else {
            continue;
        };
        let has = |name: &&str| project.join(&assets).join(name).exists();
        if !["package.json", "js", "css"].iter().any(has) {
            continue;
        }
        if !is_covered && !alias(text, "deploy") {
            let own = ["setup", "build"].into_iter().filter(|name| alias(text, name));
            let steps = Vec::from_iter(own.map(|name| format!("\"assets.{name}\""))).join(", ");
            let steps = if steps.is_empty() { "\"cmd --cd assets YOUR_BUILD_COMMAND\"" } else { &steps };
            draft.lacks.push(format!(
                "a step that builds {assets}/, so a fresh clone may deploy without its CSS and JavaScript; add this \
                 alias to {file}:\n\"assets.deploy\": [{steps}]"
            ));
        } else if !facts.find(&format!("{assets}/package.json"), r#"ependencies":\s*\{\s*""#).is_empty()
            && facts
                .find(
                    "mix.exs",
                    &format!(r#""assets\.deploy":\s*\[[^\]]*(?:{PACKAGE_MANAGER}|assets\.setup)"#),
                )
                .is_empty()
        {
            draft.lacks.push(format!(
                "a step that installs the packages of {assets}/package.json, which a fresh clone needs; start the alias \
                 \"assets.deploy\" in {file} with:\n\"cmd --cd assets {}\"",
                install_command(&project.join(&assets))
            ));
        }
    }
}

/// `npm ci` fails without npm's own lock file.
fn install_command(directory: &Path) -> &'static str {
    let commands = [
        (".yarnrc.yml", "yarn install --immutable"),
        ("yarn.lock", "yarn install --frozen-lockfile"),
        ("pnpm-lock.yaml", "pnpm install --frozen-lockfile"),
        ("bun.lock", "bun install --frozen-lockfile"),
        ("package-lock.json", "npm ci"),
    ];
    commands
        .into_iter()
        .find(|(file, _)| directory.join(file).is_file())
        .map_or("npm install", |(_, command)| command)
}

fn other_assets(draft: &mut Draft, facts: &Facts, project: &Path, directories: &[&str]) {
    let mut files = directories.iter().map(|directory| format!("{directory}/package.json").replace("./", ""));
    let has_build = |file: &String| code_of(&project.join(file)).contains("\"build\":");
    if let Some(file) = files.find(has_build)
        && facts.locate(&["rebar.config", "Makefile", "mix.exs"], PACKAGE_MANAGER).is_none()
    {
        draft.note(format!(
            "no step runs the build script of {file}. If the release needs its output, run it before each deploy, or \
             from a hook of the build tool"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::{facts, project};
    use crate::project::tests::project as spec_file;

    fn draft(tool: Tool, files: &[(&str, &str)]) -> Draft {
        let mut draft = Draft::default();
        add(&mut draft, &facts(tool, "", files), project(files).path(), false);
        draft
    }

    #[test]
    fn the_tool_the_command_and_the_image_are_marked_as_guesses() {
        assert_eq!(draft(Tool::Mix, &[("mix.exs", "")]).spec, "");
        let dockerfile = ("Dockerfile", "FROM erlang:27\nRUN rebar3 release");
        let Draft { spec, guesses, .. } =
            draft(Tool::Rebar3, &[("mix.exs", ""), ("rebar.config", ""), ("configure.ac", ""), dockerfile]);
        let build = spec_file(&spec).select(None).unwrap().build;
        assert_eq!((build.tool, build.image.as_deref()), (Some(Tool::Rebar3), Some("erlang:27")));
        assert!(build.command.unwrap().contains("./configure; }; rebar3 as prod release"));
        assert_eq!((guesses.len(), spec.matches("# guess: ").count()), (3, 3));
    }

    #[test]
    fn assets_that_no_step_builds_are_reported() {
        let packages =
            ("assets/package.json", r#"{"dependencies": {"chart.js": "4"}, "scripts": {"build": "vite"}}"#);
        for (aliases, asset, expected) in [
            (r#""assets.build": []"#, ("assets/js/app.js", ""), r#""assets.deploy": ["assets.build"]"#),
            (r#""assets.deploy": ["esbuild shop"]"#, ("assets/js/app.js", ""), ""),
            (r#""assets.deploy": ["esbuild shop"]"#, packages, "npm install"),
            (r#""assets.deploy": ["cmd npm ci", "esbuild shop"]"#, packages, ""),
            ("", ("assets/logo.png", ""), ""),
        ] {
            let lacks = draft(Tool::Mix, &[("mix.exs", aliases), asset]).lacks.concat();
            assert!(
                lacks.contains(expected) && lacks.is_empty() == expected.is_empty(),
                "{aliases}: {lacks}"
            );
        }
        assert!(
            draft(Tool::Rebar3, &[("rebar.config", ""), packages]).notes[0].contains("assets/package.json")
        );
        assert!(
            draft(Tool::Rebar3, &[("rebar.config", "{compile, \"npm run build\"}"), packages])
                .notes
                .is_empty()
        );
    }
}

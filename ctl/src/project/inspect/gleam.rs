//! Inspects a Gleam project.

use super::facts::{Facts, sources};
use crate::error::Context as _;
use crate::files;
use crate::project::tool::Tool;
use relupd_core::ensure;
use std::path::Path;
use toml::{Table, Value};

pub(super) fn inspect(project: &Path, wanted: Option<&str>) -> anyhow::Result<Facts> {
    let text = files::read_text(&project.join("gleam.toml"))?;
    let table: Result<Table, _> = text.parse().map_err(|error| files::explain_toml(&error, &text));
    let table = table.context("cannot parse gleam.toml")?;
    let name = table.get("name").and_then(Value::as_str).context("gleam.toml has no name")?;
    ensure!(
        table.get("target").and_then(Value::as_str) != Some("javascript"),
        "this Gleam project compiles to JavaScript, which relupd does not run";
        hint: "run this in the project of the server"
    );
    let dependencies = table.get("dependencies").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    let mut facts = Facts {
        runtime_file: None,
        tool: Tool::Gleam,
        release: wanted.unwrap_or(name).to_owned(),
        applications: vec![name.to_owned()],
        // The recipe adds ssl to every release.
        uses: dependencies.cloned().chain(["ssl".to_owned()]).collect(),
        sources: sources(project, ["src".to_owned()]),
        lacks: Vec::new(),
        doubts: Vec::new(),
    };
    let main = format!("src/{name}.gleam");
    let has_callback = table.get("erlang").and_then(|all| all.get("application_start_module")).is_some();
    if !has_callback && facts.find(&main, r"pub fn main\(").is_empty() {
        facts.lacks.push(format!("an entry point; add `pub fn main()` to {main}"));
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::project;

    #[test]
    fn a_server_needs_an_entry_point_and_the_erlang_target() {
        let inspected = |more: &str, code: &str| {
            let toml = format!("name = 'shop'\n{more}\n[dependencies]\nmist = '>= 5.0.0'");
            inspect(project(&[("gleam.toml", &toml), ("src/shop.gleam", code)]).path(), None)
        };
        let found = inspected("", "pub fn main() {}").unwrap();
        assert!(found.lacks.is_empty() && found.uses.contains("mist"), "{found:?}");
        assert!(inspected("", "// pub fn main() {}").unwrap().lacks[0].contains("src/shop.gleam"));
        assert!(inspected("erlang.application_start_module = 'shop@app'", "").unwrap().lacks.is_empty());
        assert!(inspected("target = 'javascript'", "").unwrap_err().to_string().contains("JavaScript"));
    }
}

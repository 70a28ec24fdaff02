//! `relupctl init`: writes a spec for the project in the current directory.

use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::output::OutputFormat;
use crate::project::SPEC_FILE;
use crate::project::generate::{build, spec};
use crate::project::inspect::inspect;
use crate::project::tool::Tool;
use clap::Args;
use relupd_core::ids::ReleaseName;
use relupd_core::{ensure, message};
use std::fs::File;
use std::io::Write as _;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Release to deploy, if the project has several
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// Build tool to use, if the project has files for several
    #[arg(long)]
    tool: Option<Tool>,
}

pub(crate) fn run(args: &InitArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let (_, directory) = Tool::around(&std::env::current_dir()?).context(
        message!("no project found"; hint: "run this in a mix, rebar3, erlang.mk or Gleam project; for \
            any other, write {SPEC_FILE} yourself, with `name`, and `command` and `archive` in [build]"),
    )?;
    let path = directory.join(SPEC_FILE);
    ensure!(!path.exists(), "{} already exists", path.display(); hint: "edit it, or delete it to start again");
    let facts = inspect(&directory, args.release.as_deref(), args.tool)?;
    facts
        .release
        .parse::<ReleaseName>()
        .context(message!("cannot deploy this release"; hint: "rename it"))?;
    let mut draft = spec::draft(&facts);
    build::add(&mut draft, &facts, &directory, args.tool.is_some());
    let written = File::create_new(&path).and_then(|mut file| file.write_all(draft.spec.as_bytes()));
    written.with_context(|| format!("cannot write {}", path.display()))?;
    format.print(&draft, |draft| {
        let list = |title: &str, items: &[String]| {
            let items: String = items
                .iter()
                .map(|item| format!("\n- {}", item.replace('\n', "\n  ").replace("\n  \n", "\n\n")))
                .collect();
            if items.is_empty() { items } else { format!("\n\n{title}{items}") }
        };
        let wrote = format!(
            "wrote {} for release {}, built with {}",
            path.display(),
            facts.release,
            facts.tool.name()
        );
        wrote
            + &list("the project lacks:", &draft.lacks)
            + &list("check these lines of the spec:", &draft.guesses)
            + &list("notes:", &draft.notes)
    })?;
    format.note("\nnext: try it on this machine with `relupctl deploy --local`, or prepare your hosts with `relupctl setup HOST...`");
    Ok(Exit::Done)
}

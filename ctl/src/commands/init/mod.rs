//! `relupctl init`: writes a spec for the project in the current directory.

mod draft;
mod facts;
mod mix;
mod rebar3;
mod web;

use crate::error::Context as _;
use crate::exit::Exit;
use crate::output::OutputFormat;
use crate::project::SPEC_FILE;
use crate::project::tool::Tool;
use clap::Args;
use draft::Draft;
use relupd_core::{ensure, message};
use std::fs::File;
use std::io::Write as _;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Release to deploy, if the project has several
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
}

pub(super) fn run(args: &InitArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let (tool, directory) = Tool::around(&std::env::current_dir()?)
        .context(message!("no project found"; hint: "run this in a mix or rebar3 project"))?;
    let path = directory.join(SPEC_FILE);
    ensure!(!path.exists(), "{} already exists", path.display(); hint: "edit it, or delete it to start again");
    let facts = match tool {
        Tool::Mix => mix::inspect(&directory, args.release.as_deref())?,
        Tool::Rebar3 => rebar3::inspect(&directory, args.release.as_deref())?,
    };
    let draft = Draft::of(&facts);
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
        let wrote = format!("wrote {} for release {}", path.display(), facts.release);
        wrote + &list("the project lacks:", &draft.lacks) + &list("notes:", &draft.notes)
    })?;
    format.note("\nnext: try it on this machine with `relupctl deploy --local`, or prepare your hosts with `relupctl setup HOST...`");
    Ok(Exit::Done)
}

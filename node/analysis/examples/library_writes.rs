//! Lists the functions of harmless libraries that write to a table, a persistent term or the environment.
//!
//! Each argument is a directory of applications, such as `lib` in a release. The exit code is 1 if `libraries.toml` has no
//! decision for one of the functions.

use miette::{Context as _, IntoDiagnostic as _, Result, ensure};
use relupd_analysis::library_writes;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<()> {
    let directories = Vec::from_iter(env::args_os().skip(1).map(PathBuf::from));
    ensure!(!directories.is_empty(), "usage: library_writes RELEASE/lib...");
    let mut undecided = 0;
    for directory in directories {
        for application in entries(&directory)?.iter().filter(|path| path.join("ebin").is_dir()) {
            undecided += print_writes(application)?;
        }
    }
    ensure!(
        undecided == 0,
        help = "decide each at the end of libraries.toml",
        "{undecided} functions have no decision"
    );
    Ok(())
}

/// Returns the number of functions without a decision.
fn print_writes(application: &Path) -> Result<usize> {
    let directory_name = application.file_name().unwrap_or_default().to_string_lossy();
    let name = directory_name.split('-').next().unwrap_or_default().parse().into_diagnostic()?;
    let mut modules = Vec::new();
    for file in entries(&application.join("ebin"))? {
        if file.extension().is_some_and(|extension| extension == "beam") {
            modules.push(fs::read(&file).into_diagnostic().wrap_err_with(|| cannot_read(&file))?);
        }
    }
    let writes = library_writes(&name, &modules).wrap_err_with(|| cannot_read(application))?;
    for write in &writes {
        let calls = Vec::from_iter(write.calls.iter().map(ToString::to_string)).join(", ");
        let decision = write.reason.unwrap_or("UNDECIDED");
        writeln!(io::stdout(), "{directory_name}: {} calls {calls}: {decision}", write.function)
            .into_diagnostic()?;
    }
    Ok(writes.iter().filter(|write| write.reason.is_none()).count())
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let listed = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<_> = listed.into_diagnostic().wrap_err_with(|| cannot_read(directory))?;
    paths.sort();
    Ok(paths)
}

fn cannot_read(path: &Path) -> String {
    format!("cannot read {}", path.display())
}

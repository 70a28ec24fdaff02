//! Finds the versions of OTP and of libraries that are newer than relupd was tested with, or too old.
//!
//! relupd recognizes idle servers, LiveViews and sockets by details that their authors may change. It would then find none
//! of them, and take that for a VM in which nothing is in the way.

use super::comparison::Comparison;
use super::connections;
use crate::graph::Edge;
use crate::libraries::{LIBRARIES, TestedLibrary};
use crate::releases::Program;
use relupd_release::function::source_name;
use relupd_release::verdict::{RestartCause, Untested};

/// The warnings about a release.
pub(crate) fn untested(program: &Program<'_>) -> Vec<RestartCause> {
    let libraries =
        LIBRARIES.tested.libraries.iter().filter_map(|library| untested_library(program, library));
    untested_otp(program).into_iter().chain(libraries).map(RestartCause::Untested).collect()
}

/// The reasons to restart. Every derived relup relies on private details of OTP.
pub(crate) fn relied_on(comparison: Comparison<'_>) -> Vec<RestartCause> {
    let mut all = Vec::from_iter(untested_otp(comparison.from));
    for library in &LIBRARIES.tested.libraries {
        if let Some(untested) = untested_library(comparison.from, library)
            && (comparison.has_new_assets() || reaches_connections(comparison, library))
        {
            all.push(untested);
        }
        if let Some(outdated) = outdated_library(comparison.from, library)
            && (!connections::asking_about_new_assets(comparison).is_empty()
                || reaches_connections(comparison, library))
        {
            all.push(outdated);
        }
    }
    all.into_iter().map(RestartCause::ReliesOnUntested).collect()
}

fn untested_otp(program: &Program<'_>) -> Option<Untested> {
    let otp = program.info.erts.otp().filter(|otp| *otp > LIBRARIES.tested.otp)?;
    Some(Untested {
        name: "OTP".to_owned(),
        module: "erlang".to_owned(),
        version: otp.to_string(),
        newest: LIBRARIES.tested.otp.to_string(),
    })
}

fn untested_library(program: &Program<'_>, library: &TestedLibrary) -> Option<Untested> {
    let is_tested = |minor| Some(minor) <= minor_version(&library.newest);
    installed(program, library).filter(|one| !minor_version(&one.version).is_some_and(is_tested))
}

fn outdated_library(program: &Program<'_>, library: &TestedLibrary) -> Option<Untested> {
    installed(program, library).filter(|one| {
        let numbers = one.version.split(['.', '-', '+']).map_while(|number| number.parse::<u32>().ok());
        numbers.lt(library.oldest)
    })
}

fn installed(program: &Program<'_>, library: &TestedLibrary) -> Option<Untested> {
    let application =
        program.info.applications.iter().find(|one| one.name.as_str() == library.application)?;
    Some(Untested {
        name: library.application.clone(),
        module: library.module.clone(),
        version: application.version.as_str().to_owned(),
        newest: library.newest.clone(),
    })
}

/// `(1, 8)` for `1.8.12`.
fn minor_version(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split(['.', '-', '+']);
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

/// Whether changed code may run in a module that uses the library's connections. The roles of modules are no help here,
/// because they are private details too.
fn reaches_connections(comparison: Comparison<'_>, library: &TestedLibrary) -> bool {
    let program = comparison.from;
    // A router leads from every controller to the endpoint, which names the sockets.
    let follows = |edge: Edge| {
        let caller = program.interface_of(edge.caller);
        !caller.roles.is_router && !program.is_listed(&caller.module)
    };
    let is_of_connections =
        |name: &str| library.connections.iter().any(|prefix| source_name(name).starts_with(prefix));
    let ancestors = comparison.graph.ancestors(comparison.changed_symbols(), follows);
    ancestors.iter().any(|function| program.interface_of(function).names().any(is_of_connections))
}

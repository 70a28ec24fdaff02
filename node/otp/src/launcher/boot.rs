//! `relupd launch` for an Erlang release. Runs the release's own start script, so that the app starts as its authors
//! intended. `relupd erlexec` takes over at the point where the script would start the VM.

use super::arguments::VmArguments;
use super::boot_script::{self, Additions};
use super::home::{Home, make_private};
use super::modules::LinkCode;
use super::rehearsal::update_shared_files;
use super::script::{ErlexecTask, Handover, StartScript, instance_directory};
use super::{copy_files, dumps, managed, slot};
use crate::root::layout::{Layout, boot_stem, read_pointer};
use relupd_core::ids::AppName;
use relupd_host::driver::pointer::{PointerFile, choose_version};
use relupd_host::launcher::environment::start_with_settings;
use relupd_host::launcher::error::LaunchError;
use relupd_host::launcher::exec::{execute, set_default, set_defaults, there};
use relupd_host::launcher::scratch;
use relupd_host::settings::files::SettingsFiles;
use relupd_release::pointer::StartErl;
use std::path::Path;
use std::process::Command;

/// Execs the app's VM. Returns only on failure.
pub fn launch(layout: &Layout, app: &AppName) -> Result<!, LaunchError> {
    slot::expect_current(&layout.slots(), app)?;
    let trial = (layout.trial(), read_pointer(&layout.trial()));
    let is_trial = matches!(trial.1, Ok(PointerFile::Points(_)));
    let pointer = choose_version(app, [trial, (layout.start_erl(), layout.read_permanent())])?;
    start_with_settings(app, &SettingsFiles::new(layout.root(), layout.run()), &pointer.release)?;
    slot::start_with_own_port()?;
    let home = Home::find(layout.root(), app)?;
    if !layout.tree(&pointer.release).is_standalone(layout) {
        return launch_without_script(layout, &pointer, &home);
    }
    match update_files(layout, &pointer, &home) {
        // A full disk may fail a deploy, but must not keep the app down.
        Err(error) if !is_trial => copy_files::log(&relupd_core::chain(&error)),
        updated => updated?,
    }
    match StartScript::find(layout, &pointer.release)? {
        Some(script) => {
            let handover = Handover::new(layout, &pointer, &home, ErlexecTask::Boot)?;
            Err(execute(&mut script.command(&home, &handover)?))
        }
        None => launch_without_script(layout, &pointer, &home),
    }
}

fn update_files(layout: &Layout, pointer: &StartErl, home: &Home) -> Result<(), LaunchError> {
    update_shared_files(layout, &pointer.release, home)?;
    // An adopted unit has its own working directory, where copies would be of no use.
    if home.directory == home.data {
        copy_files::update(layout, &pointer.release, &home.data)?;
    }
    Ok(())
}

/// Runs `erlexec` directly, for a release without a recognized start script. This includes those that share the
/// root, whose script would start another version and write under the root. Those also run in the root, not in `home`.
fn launch_without_script(layout: &Layout, pointer: &StartErl, home: &Home) -> Result<!, LaunchError> {
    let mut link = LinkCode::prepare()?;
    let is_standalone = layout.tree(&pointer.release).is_standalone(layout);
    let directory = if is_standalone { home.directory.as_path() } else { layout.root() };
    let mut command = direct_command(layout, pointer, home, directory, &mut link)?;
    dumps::direct(&mut command, &home.private());
    if is_standalone {
        command.current_dir(directory).env("HOME", home.variable());
    }
    let _inherited = slot::open_socket(&layout.slots())?;
    Err(execute(&mut command))
}

fn direct_command(
    layout: &Layout,
    pointer: &StartErl,
    home: &Home,
    directory: &Path,
    link: &mut LinkCode,
) -> Result<Command, LaunchError> {
    let there = |path| there(&pointer.release, path);
    let tree = layout.tree(&pointer.release);
    let release = tree.release(&pointer.release);
    let binaries = there(tree.runtime(&pointer.erts).join("bin"))?;
    let shipped = boot_stem(&release);
    there(shipped.with_added_extension("boot"))?;
    let boot = Layout::boot_instead_of(&layout.release(&pointer.release), &shipped)
        .unwrap_or_else(|| shipped.clone());
    let mode = managed::mode();
    let private = make_private(&scratch::choose(&home.data), &instance_directory(pointer.release.as_str()));
    let additions = Additions { hook: Some(&link.boot_hook()), has_tls: mode.has_tls() };
    let boot = boot_script::copy([&boot, &shipped], additions, private)?;
    let config = release.join("sys");
    there(config.with_added_extension("config"))?;
    let vm_args = release.join("vm.args");

    let mut command = Command::new(there(binaries.join("erlexec"))?);
    command.env("ROOTDIR", tree.root()).env("BINDIR", &binaries).env("EMU", "beam").env("PROGNAME", "relupd");
    set_default(&mut command, "HOME", directory);
    set_defaults(&mut command);
    // mix's start script sets these, and Elixir's configuration providers read them.
    command
        .env("RELEASE_ROOT", tree.root())
        .env("RELEASE_VSN", layout.built_as(&pointer.release).as_str())
        .env("RELEASE_SYS_CONFIG", &config)
        .env("RELEASE_VM_ARGS", &vm_args)
        .env("RELEASE_MODE", "embedded");
    // The release handler must use the root's RELEASES file, so an inherited RELDIR is never kept.
    match tree.is_standalone(layout) {
        true => command.env("RELDIR", layout.releases()),
        false => command.env_remove("RELDIR"),
    };
    command.args(["-noshell", "-noinput", "+Bd", "-mode", "embedded"]);
    command.arg("-boot").arg(boot).arg("-config").arg(config);
    // Boot scripts from relx and mix refer to the library directory through these variables.
    for variable in ["ERTS_LIB_DIR", "RELEASE_LIB"] {
        command.args(["-boot_var", variable]).arg(tree.libraries());
    }
    let own =
        managed::take_over(mode, VmArguments::of_file(vm_args), &mut command, &layout.peer_list(), link)?;
    command.args(link.arguments(&layout.socket(slot::own()))).args(own.into_vec());
    Ok(command)
}

//! The modules that relupd injects into each VM, and the expressions that load them.

use relupd_analysis::platform_applications;
use relupd_host::launcher::error::{LaunchError, io_error};
use rustix::fs::{MemfdFlags, SealFlags};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

pub(super) const COVERAGE: &str = "relupd_coverage";

/// Compiled from the `.erl` files in the same directory.
const MODULES: [(&str, &[u8]); 44] = [
    ("relupd_clients", include_bytes!("../vm/relupd_clients.beam")),
    ("relupd_console", include_bytes!("../vm/relupd_console.beam")),
    ("relupd_shells", include_bytes!("../vm/relupd_shells.beam")),
    ("relupd_cluster", include_bytes!("../vm/relupd_cluster.beam")),
    ("relupd_data", include_bytes!("../vm/relupd_data.beam")),
    ("relupd_mnesia", include_bytes!("../vm/relupd_mnesia.beam")),
    ("relupd_plain_dist", include_bytes!("../vm/relupd_plain_dist.beam")),
    ("relupd_exposure", include_bytes!("../vm/relupd_exposure.beam")),
    ("relupd_processes", include_bytes!("../vm/relupd_processes.beam")),
    ("relupd_meter", include_bytes!("../vm/relupd_meter.beam")),
    ("relupd_terms", include_bytes!("../vm/relupd_terms.beam")),
    ("relupd_sys", include_bytes!("../vm/relupd_sys.beam")),
    ("relupd_children", include_bytes!("../vm/relupd_children.beam")),
    ("relupd_boot", include_bytes!("../vm/relupd_boot.beam")),
    ("relupd_stack", include_bytes!("../vm/relupd_stack.beam")),
    ("relupd_tables", include_bytes!("../vm/relupd_tables.beam")),
    ("relupd_largest", include_bytes!("../vm/relupd_largest.beam")),
    ("relupd_vitals", include_bytes!("../vm/relupd_vitals.beam")),
    ("relupd_reload", include_bytes!("../vm/relupd_reload.beam")),
    ("relupd_checks", include_bytes!("../vm/relupd_checks.beam")),
    ("relupd_pause", include_bytes!("../vm/relupd_pause.beam")),
    ("relupd_hold", include_bytes!("../vm/relupd_hold.beam")),
    ("relupd_holders", include_bytes!("../vm/relupd_holders.beam")),
    ("relupd_jobs", include_bytes!("../vm/relupd_jobs.beam")),
    ("relupd_waits", include_bytes!("../vm/relupd_waits.beam")),
    ("relupd_work", include_bytes!("../vm/relupd_work.beam")),
    ("relupd_sources", include_bytes!("../vm/relupd_sources.beam")),
    ("relupd_acceptors", include_bytes!("../vm/relupd_acceptors.beam")),
    ("relupd_safe_point", include_bytes!("../vm/relupd_safe_point.beam")),
    ("relupd_connections", include_bytes!("../vm/relupd_connections.beam")),
    ("relupd_renewal", include_bytes!("../vm/relupd_renewal.beam")),
    (COVERAGE, include_bytes!("../vm/relupd_coverage.beam")),
    ("relupd_inspect", include_bytes!("../vm/relupd_inspect.beam")),
    ("relupd_convert", include_bytes!("../vm/relupd_convert.beam")),
    ("relupd_load", include_bytes!("../vm/relupd_load.beam")),
    ("relupd_upgrade", include_bytes!("../vm/relupd_upgrade.beam")),
    ("relupd_crashes", include_bytes!("../vm/relupd_crashes.beam")),
    ("relupd_events", include_bytes!("../vm/relupd_events.beam")),
    ("relupd_origin", include_bytes!("../vm/relupd_origin.beam")),
    ("relupd_collector", include_bytes!("../vm/relupd_collector.beam")),
    ("relupd_releases", include_bytes!("../vm/relupd_releases.beam")),
    ("relupd_restart", include_bytes!("../vm/relupd_restart.beam")),
    ("relupd_stop", include_bytes!("../vm/relupd_stop.beam")),
    ("relupd_link", include_bytes!("../vm/relupd_link.beam")),
];

/// The content of `-ssl_dist_optfile`. OTP documents it as a plain term, and newer patches refuse anything else.
/// `relupd_cluster` fills in the options, because they change with each certificate.
const TLS_OPTIONS: &str = "[{server, []}, {client, []}].\n";

/// Returns the modules that TLS distribution calls while the kernel starts, long before any `-eval` could load them.
pub(super) fn of_distribution() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    MODULES.into_iter().filter(|(name, _)| ["relupd_cluster", "relupd_plain_dist"].contains(name))
}

/// Returns the module that has to run before the app's modules load, to have them record which functions run.
pub(super) fn of_coverage() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    MODULES.into_iter().filter(|(name, _)| *name == COVERAGE)
}

/// The link's modules, which connect the VM to the daemon. The VM inherits the open files and keeps them, because
/// `init:restart` evaluates its command line again.
pub(super) struct LinkCode {
    modules: Vec<(&'static str, File)>,
    boot_hook: File,
    tls_options: Option<File>,
}

impl LinkCode {
    pub(super) fn prepare() -> Result<Self, LaunchError> {
        let unprepared = |source| io_error("prepare", Path::new("the link's modules"), source);
        let modules = MODULES.iter().map(|(name, code)| Ok((*name, sealed(name, code)?)));
        let modules: Vec<_> = modules.collect::<io::Result<_>>().map_err(unprepared)?;
        let hook = format!(
            "{},relupd_collector:booting(),relupd_coverage:start(),catch relupd_cluster:await_peers(),relupd_boot:start([{}]),\
             relupd_releases:show_own().\n",
            loading(&modules),
            Vec::from_iter(platform_applications()).join(",")
        );
        let boot_hook = sealed("relupd_boot_hook", hook.as_bytes()).map_err(unprepared)?;
        Ok(Self { modules, boot_hook, tls_options: None })
    }

    /// The path of the expressions that start the collector and the record during the boot.
    pub(super) fn boot_hook(&self) -> String {
        path_of(&self.boot_hook)
    }

    /// These flags go on the command line, not in ERL_FLAGS, so that VMs started by the app do not inherit them. They
    /// must precede any other `-eval`, because Elixir's never returns.
    pub(super) fn arguments(&self, socket: &Path) -> [String; 2] {
        ["-eval".to_owned(), link_expression(&self.modules, socket)]
    }

    /// Returns the path for `-ssl_dist_optfile`.
    pub(super) fn tls_options(&mut self) -> io::Result<String> {
        Ok(path_of(self.tls_options.insert(sealed("relupd_tls_options", TLS_OPTIONS.as_bytes())?)))
    }
}

/// A sealed memory file is immutable, and needs no installation, cleanup or write access for the app's user.
fn sealed(name: &str, code: &[u8]) -> io::Result<File> {
    let descriptor = rustix::fs::memfd_create(name, MemfdFlags::ALLOW_SEALING)?;
    let mut file = File::from(descriptor);
    file.write_all(code)?;
    rustix::fs::fcntl_add_seals(
        &file,
        SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL,
    )?;
    Ok(file)
}

/// The expression that starts the link. If it fails, the app still boots.
fn link_expression(modules: &[(&str, File)], socket: &Path) -> String {
    let (loading, socket) = (loading(modules), erlang_string(&socket.to_string_lossy()));
    format!(
        "try {loading},ok=relupd_link:start({socket}) catch C:R -> logger:error(\"relupd cannot reach this VM: ~p\",[{{C,R}}]) end."
    )
}

fn loading(modules: &[(&str, File)]) -> String {
    let module = |(name, file): &(&str, File)| format!("{{{name},\"{}\"}}", path_of(file));
    let modules = modules.iter().map(module).collect::<Vec<_>>().join(",");
    format!(
        "[begin {{ok,B}}=prim_file:read_file(F),{{module,M}}=code:load_binary(M,atom_to_list(M)++\".beam\",B) end\
         ||{{M,F}}<-[{modules}],not erlang:module_loaded(M)]"
    )
}

fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn erlang_string(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

//! Environment variables that are set by the system, a start script or relupd rather than by the operator.

/// Tells the loader where else to look for libraries.
pub const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// Variables that a start script sets for its own version. Another version's script must not inherit them.
pub const START_VARIABLES: [&str; 15] = [
    "BINDIR",
    "EMU",
    "ESCRIPT_NAME",
    "PROGNAME",
    "RELDIR",
    "RELEASE_BOOT_SCRIPT",
    "RELEASE_BOOT_SCRIPT_CLEAN",
    "RELEASE_COMMAND",
    "RELEASE_PROG",
    "RELEASE_REMOTE_VM_ARGS",
    "RELEASE_ROOT",
    "RELEASE_SYS_CONFIG",
    "RELEASE_VM_ARGS",
    "RELEASE_VSN",
    "ROOTDIR",
];

/// Variables set by a login, systemd or a start script. They describe where a program runs and contain no secrets.
const ORDINARY: [&str; 22] = [
    "CREDENTIALS_DIRECTORY",
    "HOME",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LANG",
    LIBRARY_PATH,
    "LOGNAME",
    "NAME",
    "OLDPWD",
    "PATH",
    "PWD",
    "REL_NAME",
    "RUN_ERL_DISABLE_FLOWCNTRL",
    "SHELL",
    "SHLVL",
    "STATE_DIRECTORY",
    "SYSTEMD_EXEC_PID",
    "TERM",
    "USER",
    "USE_NODETOOL",
    "VMARGS_PATH",
    "_",
];
const ORDINARY_PREFIXES: [&str; 14] = [
    "ERL_CRASH_DUMP",
    "ERL_EPMD_",
    "ERL_OTP",
    "LC_",
    "MEMORY_PRESSURE_",
    "RELEASE_DISTRIBUTION",
    "RELEASE_MODE",
    "RELEASE_NAME",
    "RELEASE_NODE",
    "RELEASE_TMP",
    "RELUPD_",
    "RELX_CONFIG_PATH",
    "RELX_OUT_FILE_PATH",
    "RELX_RPC_TIMEOUT",
];

pub fn is_ordinary(name: &str) -> bool {
    ORDINARY.contains(&name)
        || START_VARIABLES.contains(&name)
        || ORDINARY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

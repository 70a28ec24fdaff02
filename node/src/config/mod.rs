//! Loads relupd.toml into [`Settings`]: parses it strictly, applies command-line overrides and validates the result.

mod app_setup;
mod parse;
pub(crate) mod settings;

pub use parse::{NODE_NAMES, is_node_name, parse};

use relupd_core::toml_reader::Problem;
use relupd_release::saved::{self, NotUtf8};
pub use settings::{
    Directives, Installer, LogFormat, LogSettings, Overrides, RaftSettings, Settings, UpgradeSettings,
    directives,
};
use std::fs::File;
use std::path::{Path, PathBuf};

pub const DEFAULT_PATH: &str = "/etc/relupd/relupd.toml";

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ConfigError {
    #[error("cannot read config {path}")]
    #[diagnostic(help("use --config to choose another file"))]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("invalid config {path}")]
    #[diagnostic(forward(source))]
    NoText {
        path: PathBuf,
        #[source]
        source: NotUtf8,
    },
    #[error("invalid config {path}:{}", lines(.problems))]
    Invalid { path: PathBuf, problems: Vec<Problem> },
    #[error("invalid config {path}: {interface:?} is not an address or network interface of this host")]
    #[diagnostic(help("fix `listen` or `interface` (`ip address` lists the valid values)"))]
    NoSuchInterface { path: PathBuf, interface: String },
}

/// Reads and validates the config at `path`.
pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
    let bytes = File::open(path).and_then(|file| saved::read_at_most(file, 1));
    let bytes = bytes.map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    let text = saved::text(&bytes).map_err(|source| ConfigError::NoText { path: path.to_owned(), source })?;
    let system = rustix::system::uname();
    let hostname = system.nodename().to_string_lossy();
    let settings = parse(&text, &hostname, &overrides.absolute())
        .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })?;
    // A daemon that follows an interface waits for the interface and its address to appear.
    if !settings.follows_interface
        && let Some(interface) = settings.interface.as_ref()
        && !Path::new("/sys/class/net").join(interface).exists()
    {
        return Err(ConfigError::NoSuchInterface { path: path.to_owned(), interface: interface.clone() });
    }
    let app_variables = std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).with_file_name("apps");
    Ok(Settings { app_variables, ..settings })
}

fn lines(problems: &[Problem]) -> String {
    use std::fmt::Write;
    problems.iter().fold(String::new(), |mut text, problem| {
        write!(text, "\n  {problem}").expect("writing to a String cannot fail");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const EXAMPLE: &str = include_str!("../../../docs/examples/relupd.toml");
    const SMALLEST: &str = "listen = \"10.0.0.7:7400\"\n";

    fn settings(text: &str) -> Settings {
        parse(text, "web-1", &Overrides::default()).expect("a good config")
    }

    /// Asserts that there is exactly one problem, with this key, that mentions the word.
    fn one_problem(text: &str, key: &str, word: &str) {
        let problems = parse(text, "web-1", &Overrides::default()).expect_err("the config has a mistake");
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert_eq!(problems[0].key, key);
        assert!(problems[0].message.contains(word), "{word:?} not in {problems:?}");
    }

    #[test]
    fn the_example_shows_the_defaults() {
        let mut example = settings(EXAMPLE);
        assert_eq!(example.labels["role"], "web");
        example.labels.clear();
        assert_eq!(example, settings(SMALLEST));
        assert_eq!(example.raft.tick, Duration::from_millis(100));
    }

    #[test]
    fn refuses_to_listen_on_every_network() {
        one_problem("listen = \"0.0.0.0:7400\"", "listen", "every network");
        one_problem("listen = \"[::]:7400\"", "listen", "every network");
        one_problem("listen = \"10.0.0.7:0\"", "listen", "port");
        one_problem("listen = \"web-1\"", "listen", "IP address");
        one_problem("", "listen", "missing");
    }

    #[test]
    fn listen_accepts_an_interface_instead_of_an_address() {
        let followed = settings("listen = \"eth1:7400\"");
        assert!(followed.follows_interface && followed.listen.port() == 7400);
        assert_eq!(followed.interface.as_deref(), Some("eth1"));
        assert!(!settings("listen = \"10.0.0.7:7400\"\ninterface = \"eth1\"").follows_interface);
        one_problem("listen = \"eth1:7400\"\ninterface = \"eth2\"", "interface", "differs");
        one_problem("listen = \"eth1:0\"", "listen", "IP address");
    }

    #[test]
    fn invisible_characters_are_trimmed_or_rejected() {
        let labels = settings(&format!("{SMALLEST}[node]\nlabels = {{ role = \"web \" }}")).labels;
        assert_eq!(labels["role"], "web");
        for path in ["/no/state ", "/no/\u{200b}state"] {
            one_problem(&format!("{SMALLEST}state_dir = \"{path}\""), "state_dir", "invisible characters");
        }
    }

    #[test]
    fn a_missing_key_causes_no_other_errors() {
        one_problem(
            "[node]\nname = \"a\"\n[metrics]\nlisten = \"off\"\n[log]\nlevel = \"info\"",
            "listen",
            "missing",
        );
    }

    #[test]
    fn suggests_the_key_that_was_meant() {
        one_problem(&format!("{SMALLEST}stat_dir = \"/x\""), "stat_dir", "did you mean `state_dir`?");
        one_problem(
            &format!("{SMALLEST}[raft]\nmax_voter = 3"),
            "raft.max_voter",
            "did you mean `max_voters`?",
        );
    }

    #[test]
    fn refuses_values_that_cannot_work() {
        one_problem(&format!("{SMALLEST}[raft]\nmax_voters = 4"), "raft.max_voters", "1, 3, 5 or 7");
        one_problem(
            &format!("{SMALLEST}[raft]\nelection_ticks = 3\nheartbeat_ticks = 3"),
            "raft.election_ticks",
            "greater",
        );
        one_problem(&format!("{SMALLEST}[raft]\ntick = \"0s\""), "raft.tick", "out of range");
        one_problem(&format!("{SMALLEST}[log]\nlevel = \"relupd=loud\""), "log.level", "not a log level");
        one_problem(&format!("{SMALLEST}[metrics]\nlisten = \"9464\""), "metrics.listen", "off");
        one_problem(&format!("{SMALLEST}[releases]\nroots = [\"/\"]"), "releases.roots", "below `/`");
        one_problem(&format!("{SMALLEST}[node]\nname = \"web 1\""), "node.name", "node name");
        one_problem(&format!("{SMALLEST}state_dir = \"var\""), "state_dir", "absolute");
        one_problem(&format!("{SMALLEST}run_dir = \"/{}\"", "x".repeat(60)), "run_dir", "too long");
    }

    #[test]
    fn metrics_can_be_off() {
        assert_eq!(settings(&format!("{SMALLEST}[metrics]\nlisten = \"off\"")).metrics, None);
    }

    #[test]
    fn the_command_line_overrides_the_file() {
        let overrides = Overrides { state_dir: Some("/tmp/state".into()), run_dir: Some("/tmp/run".into()) };
        let settings =
            parse(&format!("{SMALLEST}state_dir = \"/elsewhere\""), "web-1", &overrides).expect("good");
        assert_eq!(settings.state_dir, Path::new("/tmp/state"));
        assert_eq!(settings.api_socket, Path::new("/tmp/run/relupd.sock"));
    }

    #[test]
    fn a_release_root_must_be_under_an_allowed_directory() {
        let settings = settings(SMALLEST);
        assert!(settings.allows_root(Path::new("/opt/shop")));
        for elsewhere in ["/opt", "/optional/shop", "/etc/relupd", "/"] {
            assert!(!settings.allows_root(Path::new(elsewhere)), "{elsewhere}");
        }
    }

    #[test]
    fn names_the_file_the_key_and_the_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("relupd.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:7400\"\nintervace = \"eth0\"\n").expect("written");
        let error = load(&path, &Overrides::default()).expect_err("an unknown key").to_string();
        assert!(
            error.contains("relupd.toml:\n  line 2: intervace: unknown key; did you mean `interface`?"),
            "{error}"
        );
    }

    #[test]
    fn refuses_an_interface_that_the_host_lacks() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("relupd.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:7400\"\ninterface = \"no-such-if0\"\n").expect("written");
        let error = load(&path, &Overrides::default()).expect_err("a missing interface");
        assert!(matches!(error, ConfigError::NoSuchInterface { .. }), "{error}");
        let missing = load(&directory.path().join("none"), &Overrides::default()).expect_err("no file");
        assert!(matches!(missing, ConfigError::Read { .. }), "{missing}");
    }

    #[test]
    fn level_names_of_other_programs_are_accepted() {
        for (text, filter) in [
            ("warning", "warn"),
            (" INFO ", "info"),
            ("", "info"),
            ("err", "error"),
            ("debug,", "debug"),
            ("info, relupd::agent=warning", "info,relupd::agent=warn"),
            ("info, relupd::agent = debug", "info,relupd::agent=debug"),
            ("info,quinn", "info,quinn"),
            ("relupd::agent", "relupd::agent"),
            ("off", "off"),
        ] {
            assert_eq!(directives(text), Directives { text: filter.to_owned(), unknown: None }, "{text:?}");
        }
    }

    #[test]
    fn a_misspelled_level_falls_back_to_info_and_is_reported() {
        let read = directives("wran,slog=debug");
        assert_eq!(read, Directives { text: "info,slog=debug".to_owned(), unknown: Some("wran".to_owned()) });
    }
}

//! Rules for texts in a spec. Checked with sample values when the spec is applied, and again on each node
//! with its own values.

use relupd_release::saved;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use url::{ParseError, Url};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error("{0:?} is not a release root: write an absolute path without `..`, e.g. \"/opt/shop\"")]
    Root(String),
    #[error(
        "{0:?} is not a program below the version's directory: write a relative path without `..`, e.g. \"bin/server\""
    )]
    Program(String),
    #[error(
        "{0:?} cannot be writable: name a directory or file below the release, e.g. \"lib/tzdata-*/priv\""
    )]
    Writable(String),
    #[error("{0:?} cannot be the name of an Erlang node; write e.g. \"shop@{{{{node.address}}}}\"")]
    NodeName(String),
    #[error("{0:?} has no scheme; write e.g. \"http://127.0.0.1:8080/health\"")]
    NoScheme(String),
    #[error("{text:?} is not a URL ({why}); write e.g. \"http://127.0.0.1:8080/health\"")]
    Url { text: String, why: ParseError },
    #[error("{0:?} is not an http or https URL; to check another protocol, use `tcp` or `exec`")]
    NotHttp(String),
    #[error("{0:?} has no host; write e.g. \"http://127.0.0.1:8080/health\"")]
    NoHost(String),
    #[error("{0:?} is not an address with a port; write e.g. \"127.0.0.1:5432\" or \"[::1]:5432\"")]
    Address(String),
    #[error("{0:?} is not an IP address with a port; write e.g. \"0.0.0.0:8080\" or \"[::]:8080\"")]
    ListenAddress(String),
    #[error("{0:?} is not an absolute path; write e.g. [\"/usr/bin/test\", \"-e\", \"/run/shop/ready\"]")]
    Command(String),
    #[error("empty; write the program and its arguments, e.g. [\"/usr/bin/true\"]")]
    NoCommand,
    #[error("{0:?} cannot be the name of an environment variable; allowed are A-Z a-z 0-9 _")]
    VariableName(String),
    #[error(
        "{name} has {bytes} bytes, and Linux allows {MAX_VARIABLE} for a variable; put the value into a file"
    )]
    VariableSize { name: String, bytes: usize },
    #[error("{0:?} is not the name of an HTTP header; write e.g. x-forwarded-proto")]
    HeaderName(String),
    #[error("{0:?} is not the value of an HTTP header: only printable ASCII is allowed")]
    HeaderValue(String),
    #[error("{0:?} begins or ends with a space")]
    Spaced(String),
    #[error("{0:?}: there is no such variable; use node.name, node.id, node.address or node.labels.KEY")]
    Variable(String),
    #[error("{text:?}: {what}")]
    Misleading { text: String, what: String },
}

/// A release root: absolute, below at least one directory, and without `..`, so that a label cannot lead out
/// of the intended directory.
pub(super) fn root(text: &str) -> Result<PathBuf, Unfit> {
    let path = Path::new(text);
    let plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    if path.is_absolute() && plain && path.components().count() > 1 && !text.contains('\0') {
        Ok(path.to_owned())
    } else {
        Err(Unfit::Root(text.to_owned()))
    }
}

/// A program below the directory of the placed version.
pub(super) fn relative_program(text: &str) -> Result<PathBuf, Unfit> {
    let path = Path::new(text);
    if !text.is_empty() && path.components().all(|part| matches!(part, Component::Normal(_))) {
        Ok(path.to_owned())
    } else {
        Err(Unfit::Program(text.to_owned()))
    }
}

/// A path below the release that the app may write: no code, and nothing that the release needs to boot.
pub(super) fn writable(text: &str) -> Result<(), Unfit> {
    let parts: Vec<&str> = text.split('/').collect();
    let is_plain =
        parts.iter().all(|part| !part.is_empty() && *part != "." && *part != "..") && !text.contains('\0');
    let is_taken = match parts.as_slice() {
        [first, ..]
            if first.starts_with("erts-") || ["bin", "releases"].contains(first) || first.contains('*') =>
        {
            true
        }
        ["lib"] | ["lib", _] => true,
        ["lib", _, below, ..] => *below == "ebin" || below.contains('*'),
        _ => false,
    };
    if is_plain && !is_taken { Ok(()) } else { Err(Unfit::Writable(text.to_owned())) }
}

/// The URL of an HTTP check.
pub(super) fn http_url(text: &str) -> Result<Url, Unfit> {
    if !text.contains("://") {
        return Err(Unfit::NoScheme(text.to_owned()));
    }
    let url = Url::parse(text).map_err(|why| Unfit::Url { text: text.to_owned(), why })?;
    if !["http", "https"].contains(&url.scheme()) {
        return Err(Unfit::NotHttp(text.to_owned()));
    }
    if url.host().is_none() {
        return Err(Unfit::NoHost(text.to_owned()));
    }
    Ok(url)
}

#[must_use]
pub fn is_https(url: &str) -> bool {
    url.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// A request header of an HTTP check (RFC 9110, section 5).
pub(super) fn header(name: &str, value: &str) -> Result<(), Unfit> {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    if name.is_empty() || !name.chars().all(is_token) {
        return Err(Unfit::HeaderName(name.to_owned()));
    }
    match value.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
        true => Ok(()),
        false => Err(Unfit::HeaderValue(value.to_owned())),
    }
}

/// `MAX_ARG_STRLEN` in execve(2). It includes the name, `=` and the terminating zero.
const MAX_VARIABLE: usize = 128 << 10;

/// # Errors
/// If no process can be started with this variable.
pub fn check_variable_size(name: &str, value: &str) -> Result<(), Unfit> {
    match name.len() + value.len() + 2 {
        ..=MAX_VARIABLE => Ok(()),
        bytes => Err(Unfit::VariableSize { name: name.to_owned(), bytes }),
    }
}

/// HOST:PORT of a TCP check.
pub(super) fn tcp_address(text: &str) -> Result<(), Unfit> {
    let parts = text.rsplit_once(':');
    match parts {
        Some((host, port))
            if !host.is_empty()
                && port.parse::<u16>().is_ok_and(|port| port != 0)
                && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']'))) =>
        {
            Ok(())
        }
        Some(_) | None => Err(Unfit::Address(text.to_owned())),
    }
}

/// Where clients connect. No name of a host: a boot must not depend on a resolver.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, Unfit> {
    let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or_else(|| Unfit::ListenAddress(text.to_owned()))
}

/// The program of an exec check. An absolute path, so that it does not depend on PATH.
pub(super) fn exec_command(command: &[String]) -> Result<(), Unfit> {
    match command.first() {
        Some(program) if Path::new(program).is_absolute() => Ok(()),
        Some(program) => Err(Unfit::Command(program.clone())),
        None => Err(Unfit::NoCommand),
    }
}

/// Refuses remains of a mistyped variable, and invisible characters.
pub(super) fn is_plain(text: &str) -> Result<(), Unfit> {
    if text.trim() != text {
        return Err(Unfit::Spaced(text.to_owned()));
    }
    if text.contains("{{") {
        return Err(Unfit::Variable(text.to_owned()));
    }
    let what = saved::misleading(text);
    what.map_or(Ok(()), |what| Err(Unfit::Misleading { text: text.to_owned(), what }))
}

/// Secrets are named alike.
pub(super) fn environment_name(name: &str) -> Result<(), Unfit> {
    let ok = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if ok { Ok(()) } else { Err(Unfit::VariableName(name.to_owned())) }
}

/// Why a secret cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnfitSecret {
    #[error("{0:?} cannot be the name of a secret; allowed are A-Z a-z 0-9 _, and no digit at the beginning")]
    Name(String),
    #[error("the value is empty; whatever should have printed it may have failed")]
    Empty,
    #[error("the value holds a zero byte, which no environment can hold; encode it, as base64 for example")]
    Zero,
    #[error("the value is no UTF-8 text; encode it, as base64 for example")]
    NoText,
    #[error("the value has {0} bytes, and an environment holds at most {MAX_SECRET}; put it into a file")]
    TooLong(usize),
}

/// Linux takes variables of 128 KiB. This leaves room for the text around a secret.
const MAX_SECRET: usize = 64 << 10;

/// Checks the name and the value of a secret. The error never quotes the value.
///
/// # Errors
/// If no environment can hold it.
pub fn check_secret(name: &str, value: &[u8]) -> Result<(), UnfitSecret> {
    if environment_name(name).is_err() {
        return Err(UnfitSecret::Name(name.to_owned()));
    }
    match std::str::from_utf8(value) {
        _ if value.is_empty() => Err(UnfitSecret::Empty),
        _ if value.contains(&0) => Err(UnfitSecret::Zero),
        _ if value.len() > MAX_SECRET => Err(UnfitSecret::TooLong(value.len())),
        Ok(_) => Ok(()),
        Err(_) => Err(UnfitSecret::NoText),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that the check accepts `good` and refuses `bad`.
    fn table<T>(check: impl Fn(&str) -> Result<T, Unfit>, good: &[&str], bad: &[&str]) {
        for text in good {
            assert!(check(text).is_ok(), "{text:?} is good");
        }
        for text in bad {
            let error = check(text).err().unwrap_or_else(|| panic!("{text:?} is bad"));
            assert!(error.to_string().starts_with(&format!("{text:?}")), "{error}");
        }
    }

    #[test]
    fn a_root_is_absolute_and_below_a_directory() {
        let bad = ["", "/", "//", "opt/shop", "/opt/../etc", "../opt", "/opt/sh\0op"];
        table(root, &["/opt", "/opt/shop", "/opt/shop.2/"], &bad);
        assert_eq!(root("/opt/shop"), Ok(PathBuf::from("/opt/shop")));
    }

    #[test]
    fn a_program_lies_below_its_version() {
        let bad = ["", "/bin/server", "../server", "bin/../../server", "./server"];
        table(relative_program, &["server", "bin/server"], &bad);
        assert_eq!(relative_program("bin/server"), Ok(PathBuf::from("bin/server")));
    }

    #[test]
    fn an_app_writes_neither_its_code_nor_its_boot_files() {
        let bad = [
            "",
            "/",
            "/tmp",
            "lib",
            "lib/tzdata-*",
            "lib/tzdata-*/ebin",
            "lib/x/*",
            "../etc",
            "lib/x/../y",
            "bin",
            "bin/x",
            "releases/COOKIE",
            "erts-13.1/bin",
            "*",
            "a//b",
            "./a",
        ];
        table(writable, &["lib/tzdata-*/priv", "lib/shop-1.0/priv/uploads", "data", "etc/cache/*.db"], &bad);
    }

    #[test]
    fn an_http_check_takes_an_http_or_https_url() {
        let good = ["http://127.0.0.1:8080/health", "http://[::1]/", "https://shop.example"];
        table(http_url, &good, &["", "127.0.0.1:80", "ftp://a/", "http://"]);
    }

    #[test]
    fn a_tcp_check_asks_a_host_at_a_port() {
        let good = ["127.0.0.1:5432", "db.example:1", "localhost:65535", "[::1]:5432"];
        let bad = [
            "",
            "localhost",
            ":5432",
            "db:",
            "db:0",
            "db:65536",
            "db:http",
            "db:-1",
            "::1:5432",
            "[::1:5432",
            "::1]:5432",
            "[::1]",
        ];
        table(tcp_address, &good, &bad);
    }

    #[test]
    fn a_secret_is_what_an_environment_can_hold() {
        assert_eq!(check_secret("DB_PASSWORD", "a line\nand an \u{e4}".as_bytes()), Ok(()));
        assert!(matches!(check_secret("DB-PASSWORD", b"x"), Err(UnfitSecret::Name(_))));
        assert_eq!(check_secret("A", b""), Err(UnfitSecret::Empty));
        assert_eq!(check_secret("A", b"a\0b"), Err(UnfitSecret::Zero));
        assert_eq!(check_secret("A", b"\xff"), Err(UnfitSecret::NoText));
        assert_eq!(check_secret("A", &[b'a'; MAX_SECRET + 1]), Err(UnfitSecret::TooLong(MAX_SECRET + 1)));
    }

    #[test]
    fn a_variable_of_the_environment_has_a_name_that_a_shell_could_write() {
        let good = ["A", "z", "_", "_A", "PATH", "a1_b2"];
        table(environment_name, &good, &["", "1A", "A-B", "A B", "A=B", "A\0", "\u{c4}", "A\u{e4}"]);
    }
}

//! Validates the strings in a spec: with sample values when the spec is applied, and again on each node with that
//! node's values.

use crate::{Message, bail, ensure, message};
use relupd_release::saved;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use url::Url;

/// A name as in Debian Policy 5.6.1, which apt-get cannot take for an option, a file or a version. It may not end in
/// `-`, which would make apt-get remove the package.
pub fn check_package(name: &str) -> Result<(), Message> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_name = name.len() >= 2
        && name.starts_with(is_plain)
        && !name.ends_with('-')
        && name.chars().all(|c| is_plain(c) || "+-.".contains(c));
    ensure!(
        is_name,
        "{name:?} is not a package name; use one like \"libvips42\", without a version or an architecture"
    );
    Ok(())
}

/// A release root must be absolute, not `/`, and free of `..`, so that a label cannot escape the intended directory.
pub(super) fn root(text: &str) -> Result<PathBuf, Message> {
    let path = Path::new(text);
    let plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    ensure!(
        path.is_absolute() && plain && path.components().count() > 1 && !text.contains('\0'),
        "{text:?} is not a valid release root; use an absolute path without `..`, e.g. \"/opt/shop\""
    );
    Ok(path.to_owned())
}

/// A program inside the version's directory.
pub(super) fn relative_program(text: &str) -> Result<PathBuf, Message> {
    let path = Path::new(text);
    ensure!(
        !text.is_empty() && path.components().all(|part| matches!(part, Component::Normal(_))),
        "{text:?} is not a program inside the release; use a relative path without `..`, e.g. \"bin/server\""
    );
    Ok(path.to_owned())
}

/// A path inside the release that the app may write to. Code and boot files are excluded.
pub(super) fn writable(text: &str) -> Result<(), Message> {
    let parts: Vec<&str> = text.split('/').collect();
    let is_plain =
        parts.iter().all(|part| !part.is_empty() && *part != "." && *part != "..") && !text.contains('\0');
    let is_reserved = match parts.as_slice() {
        [first, ..]
            if first.starts_with("erts-") || ["bin", "releases"].contains(first) || first.contains('*') =>
        {
            true
        }
        ["lib"] | ["lib", _] => true,
        ["lib", _, below, ..] => *below == "ebin" || below.contains('*'),
        _ => false,
    };
    ensure!(
        is_plain && !is_reserved,
        "{text:?} cannot be writable; use a directory or file inside the release, e.g. \"lib/tzdata-*/priv\""
    );
    Ok(())
}

/// The URL of an HTTP check.
pub(super) fn http_url(text: &str) -> Result<Url, Message> {
    let example = "use e.g. \"http://127.0.0.1:8080/health\"";
    ensure!(text.contains("://"), "{text:?} has no scheme; {example}");
    let url = Url::parse(text).map_err(|why| message!("{text:?} is not a URL ({why}); {example}"))?;
    ensure!(
        ["http", "https"].contains(&url.scheme()),
        "{text:?} is not an http or https URL; to check another protocol, use `tcp` or `exec`"
    );
    ensure!(url.host().is_some(), "{text:?} has no host; {example}");
    Ok(url)
}

#[must_use]
pub fn is_https(url: &str) -> bool {
    url.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// A request header of an HTTP check (RFC 9110, section 5).
pub(super) fn header(name: &str, value: &str) -> Result<(), Message> {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    let is_name = !name.is_empty() && name.chars().all(is_token);
    ensure!(is_name, "{name:?} is not a valid HTTP header name; use e.g. x-forwarded-proto");
    let is_printable = value.chars().all(|c| c == ' ' || c.is_ascii_graphic());
    ensure!(is_printable, "{value:?} is not a valid HTTP header value: only printable ASCII is allowed");
    Ok(())
}

/// `MAX_ARG_STRLEN` in execve(2). It includes the name, `=` and the terminating zero.
const MAX_VARIABLE: usize = 128 << 10;

/// Fails if the variable is too large to start a process with.
pub fn check_variable_size(name: &str, value: &str) -> Result<(), Message> {
    match name.len() + value.len() + 2 {
        ..=MAX_VARIABLE => Ok(()),
        bytes => Err(message!(
            "{name} has {bytes} bytes, but Linux limits a variable to {MAX_VARIABLE}; put the value in a file"
        )),
    }
}

/// HOST:PORT of a TCP check.
pub(super) fn tcp_address(text: &str) -> Result<(), Message> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && port.parse::<u16>().is_ok_and(|port| port != 0)
            && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']')))
    });
    ensure!(
        is_valid,
        "{text:?} is not an address with a port; use e.g. \"127.0.0.1:5432\" or \"[::1]:5432\""
    );
    Ok(())
}

/// The address that clients connect to. Host names are rejected, because a boot must not depend on DNS.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, Message> {
    let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or_else(|| {
        message!("{text:?} is not an IP address with a port; use e.g. \"0.0.0.0:8080\" or \"[::]:8080\"")
    })
}

/// The program of an exec check must be an absolute path, so that it does not depend on PATH.
pub(super) fn exec_command(command: &[String]) -> Result<(), Message> {
    match command.first() {
        Some(program) if Path::new(program).is_absolute() => Ok(()),
        Some(program) => Err(message!(
            "{program:?} is not an absolute path; use e.g. [\"/usr/bin/test\", \"-e\", \"/run/shop/ready\"]"
        )),
        None => Err(message!("empty; specify the program and its arguments, e.g. [\"/usr/bin/true\"]")),
    }
}

/// Rejects mistyped variables and invisible characters.
pub(super) fn is_plain(text: &str) -> Result<(), Message> {
    ensure!(text.trim() == text, "{text:?} starts or ends with a space");
    if text.contains("{{") {
        bail!("{text:?}: no such variable; use node.name, node.id, node.address or node.labels.KEY");
    }
    saved::misleading(text).map_or(Ok(()), |what| Err(message!("{text:?}: {what}")))
}

/// Secret names follow the same rule.
pub(super) fn environment_name(name: &str) -> Result<(), Message> {
    let ok = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    ensure!(ok, "{name:?} is not a valid environment variable name; use only A-Z a-z 0-9 _");
    Ok(())
}

/// Why a secret cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum InvalidSecret {
    // The text may be the value, so it is not quoted.
    #[error("the name of the secret is not valid")]
    #[diagnostic(help("use only A-Z a-z 0-9 _, and no leading digit"))]
    Name,
    #[error("the value is empty")]
    #[diagnostic(help("check that the command that produces it succeeded"))]
    Empty,
    #[error("the value contains a NUL byte, which a variable cannot hold")]
    #[diagnostic(help("encode it, e.g. as base64"))]
    Zero,
    #[error("the value is not valid UTF-8")]
    #[diagnostic(help("encode it, e.g. as base64"))]
    NoText,
    #[error("the value has {0} bytes, but the limit is {MAX_SECRET}")]
    #[diagnostic(help("put it in a file"))]
    TooLong(usize),
}

/// Linux limits a variable to 128 KiB. This leaves room for the text around the secret.
const MAX_SECRET: usize = 64 << 10;

pub fn check_secret_name(name: &str) -> Result<(), InvalidSecret> {
    environment_name(name).map(drop).map_err(|_| InvalidSecret::Name)
}

/// Checks that a secret fits in an environment variable. The error never quotes the value.
pub fn check_secret(name: &str, value: &[u8]) -> Result<(), InvalidSecret> {
    check_secret_name(name)?;
    match std::str::from_utf8(value) {
        _ if value.is_empty() => Err(InvalidSecret::Empty),
        _ if value.contains(&0) => Err(InvalidSecret::Zero),
        _ if value.len() > MAX_SECRET => Err(InvalidSecret::TooLong(value.len())),
        Ok(_) => Ok(()),
        Err(_) => Err(InvalidSecret::NoText),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that the check accepts `good` and refuses `bad`.
    fn table<T>(check: impl Fn(&str) -> Result<T, Message>, good: &[&str], bad: &[&str]) {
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
    fn a_program_is_inside_its_version_directory() {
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
    fn a_tcp_check_takes_a_host_and_a_port() {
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
    fn a_secret_must_fit_in_an_environment_variable() {
        assert_eq!(check_secret("DB_PASSWORD", "a line\nand an \u{e4}".as_bytes()), Ok(()));
        assert!(matches!(check_secret("DB-PASSWORD", b"x"), Err(InvalidSecret::Name)));
        assert_eq!(check_secret("A", b""), Err(InvalidSecret::Empty));
        assert_eq!(check_secret("A", b"a\0b"), Err(InvalidSecret::Zero));
        assert_eq!(check_secret("A", b"\xff"), Err(InvalidSecret::NoText));
        assert_eq!(check_secret("A", &[b'a'; MAX_SECRET + 1]), Err(InvalidSecret::TooLong(MAX_SECRET + 1)));
    }

    #[test]
    fn an_environment_variable_name_is_a_shell_identifier() {
        let good = ["A", "z", "_", "_A", "PATH", "a1_b2"];
        table(environment_name, &good, &["", "1A", "A-B", "A B", "A=B", "A\0", "\u{c4}", "A\u{e4}"]);
    }
}

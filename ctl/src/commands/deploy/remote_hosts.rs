//! Notices that the tasks of `deploy --local` may reach another machine, such as the production database.

use regex::Regex;
use relupd_core::message;
use relupd_core::risk::{Risk, RiskKind};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::LazyLock;

/// Matches the host in a URL, in `host=NAME`, and in a value that is only `NAME.DOMAIN:PORT` or an IPv4 address.
static HOST: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"://(?:[^/\s]*@)?(\[[^\]]*\]|[^/:?#,;\s]*)",
        r"(?i:\b(?:host|hostname|server)=)([^&;\s]*)",
        r"^([\w-]+(?:\.[\w-]+)+):\d+$",
        r"^(\d+(?:\.\d+){3})$",
    ];
    Regex::new(&forms.join("|")).expect("a regular expression")
});

/// The risk of running tasks with these variables. It names no values, because they may hold passwords.
pub(super) fn risk(environment: &BTreeMap<String, String>) -> Option<Risk> {
    let remote = environment.iter().filter(|(name, value)| hosts(name, value).into_iter().any(is_remote));
    let names = Vec::from_iter(remote.map(|(name, _)| name.as_str()));
    (!names.is_empty()).then(|| {
        let what = message!(
            "the tasks run with variables that name another machine, so they may change its data: {}", names.join(", ");
            hint: "override them in [env.local]"
        );
        Risk::new(RiskKind::RemoteHost, what)
    })
}

fn hosts<'v>(name: &str, value: &'v str) -> Vec<&'v str> {
    let found = HOST.captures_iter(value).filter_map(|groups| groups.iter().skip(1).flatten().next());
    let found = Vec::from_iter(found.map(|host| host.as_str()));
    // `PHX_HOST` is the app's own name.
    let is_host = name != "PHX_HOST" && ["HOST", "HOSTNAME"].iter().any(|end| name.ends_with(end));
    if found.is_empty() && is_host { vec![value] } else { found }
}

/// A path is a local socket, and a template is this node's address or one of the local cluster's own secrets.
fn is_remote(host: &str) -> bool {
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return !address.is_loopback() && !address.is_unspecified();
    }
    let host = host.split(':').next().unwrap_or_default().to_lowercase();
    let is_name = host.starts_with(|c: char| c.is_ascii_alphanumeric());
    is_name && host != "localhost" && !host.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_found_in_the_usual_forms_of_an_address() {
        for (name, value, is_risk) in [
            ("DATABASE_URL", "ecto://shop:{{secret.PASSWORD}}@db.example.com/shop", true),
            ("DATABASE_URL", "postgres://10.0.0.5:5432/shop", true),
            ("DATABASE_URL", "postgres://[2001:db8::1]/shop", true),
            ("DATABASE_URL", "postgres:///shop?host=db", true),
            ("DSN", "dbname=shop host=db.example.com", true),
            ("PGHOST", "db", true),
            ("BROKER", "kafka.example.com:9092", true),
            ("DATABASE", "10.0.0.5", true),
            ("DATABASE_URL", "ecto://shop:secret@localhost/shop", false),
            ("DATABASE_URL", "postgres://[::1]:5432/shop", false),
            ("DATABASE_URL", "sqlite:///var/shop.db", false),
            ("DATABASE_URL", "{{secret.DATABASE_URL}}", false),
            ("URL", "http://{{node.address}}:4000", false),
            ("PGHOST", "/run/postgresql", false),
            ("REDIS_HOST", "localhost:6379", false),
            ("HOST", "0.0.0.0", false),
            ("PHX_HOST", "shop.example.com", false),
            ("VERSION", "1.2.3", false),
        ] {
            assert_eq!(
                risk(&[(name.to_owned(), value.to_owned())].into()).is_some(),
                is_risk,
                "{name}={value}"
            );
        }
    }
}

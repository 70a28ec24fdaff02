//! What a deploy says about where clients reach the app.

use crate::connection::{Session, answer};
use crate::local::Local;
use crate::project::Project;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::spec::{AppSpec, Probe, is_wildcard};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// A warning for the plan, if the local cluster cannot run the app behind the proxy.
pub(super) fn missing_proxy(project: &Project, spec: &AppSpec) -> Option<Message> {
    let is_missing = !spec.is_behind_proxy() && Local::of(Some(project)).ok()?.wants_proxy(project);
    is_missing.then(|| {
        message!("haproxy is not installed, so the app runs without [proxy], and a restart has downtime")
    })
}

/// A warning for the plan, if Phoenix would not know the name that it is served at. Its pages and health checks still
/// work then, so nothing else reports it.
pub(super) fn wrong_phoenix_host(spec: &AppSpec) -> Option<Message> {
    let proxy = spec.proxy.as_ref()?;
    let host = spec.environment.get("PHX_HOST")?;
    let domain = proxy.first_domain()?;
    let may_match = host.contains("{{") || proxy.serves(&host.to_lowercase());
    (!may_match).then(|| {
        message!(
            "PHX_HOST is {host:?}, which is not in proxy.domains, so Phoenix may reject websockets and link to the wrong site";
            hint: "set PHX_HOST to the name that browsers use, such as {domain:?}"
        )
    })
}

/// A warning for the plan, if the app has a second domain. By default, Phoenix accepts websockets only from pages of
/// its own host, so no LiveView connects on the others.
pub(super) fn unchecked_origins(project: &Path, spec: &AppSpec) -> Option<Message> {
    let proxy = spec.proxy.as_ref()?;
    let configuration = production_configuration(project);
    if configuration.contains("check_origin") {
        return None;
    }
    let host = match spec.environment.get("PHX_HOST") {
        Some(host) => host.to_lowercase(),
        // relupd sets it.
        None if configuration.contains("\"PHX_HOST\"") => proxy.first_domain()?.to_owned(),
        None => {
            proxy.domains.iter().find(|domain| configuration.contains(&format!("host: {domain:?}")))?.clone()
        }
    };
    if proxy.domains_from.is_some() && proxy.serves(&host) {
        return Some(message!(
            "Phoenix accepts websockets only from {host}, so LiveViews on the listed domains will not connect";
            hint: "set `check_origin: :conn` for the endpoint, as the Phoenix guide shows"
        ));
    }
    let other = proxy.domains.iter().find(|domain| **domain != host)?;
    let redirect = if is_wildcard(other) {
        String::new()
    } else {
        format!("move it from `domains` to `redirects = {{ {other:?} = {host:?} }}`, or ")
    };
    proxy.serves(&host).then(|| {
        message!(
            "Phoenix accepts websockets only from {host}, so LiveViews on {other} will not connect";
            hint: "{redirect}list each domain in the endpoint's `check_origin`"
        )
    })
}

/// The risk of a spec with which Phoenix refuses the websockets of LiveViews, if it accepted them with the `applied` one.
pub(super) fn breaks_live_views(project: &Path, applied: &AppSpec, next: &AppSpec) -> Option<Risk> {
    let problem = |spec| wrong_phoenix_host(spec).or_else(|| unchecked_origins(project, spec));
    // A project without this file is not built by Mix.
    let has_live_view =
        fs::read_to_string(project.join("mix.exs")).is_ok_and(|text| text.contains(":phoenix_live_view"));
    let what = problem(next).filter(|_| has_live_view && problem(applied).is_none())?;
    Some(Risk::new(RiskKind::PhoenixOrigin, what))
}

/// The lines of a Mix project's configuration, without comments.
fn production_configuration(project: &Path) -> String {
    // These files need not exist. They are only for a note, and the build reports an unreadable one.
    let read = |name| fs::read_to_string(project.join("config").join(name)).unwrap_or_default();
    let text = ["config.exs", "prod.exs", "runtime.exs"].map(read).join("\n");
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with('#')).collect()
}

/// A warning for the plan, if it takes a site off hosts that its clients may still connect to.
pub(super) fn leaves_hosts(spec: &AppSpec, leaving: &[String]) -> Option<Message> {
    (spec.is_behind_proxy() && !leaving.is_empty()).then(|| {
        message!(
            "requests for {} that reach {} will fail", spec.name, leaving.join(" or ");
            hint: "first make sure that no DNS record or load balancer sends them there"
        )
    })
}

/// How to reach and stop the local cluster.
pub(super) fn local(project: &Project, spec: &AppSpec, is_running: bool) -> anyhow::Result<String> {
    let local = Local::of(Some(project))?;
    let mut lines = vec![String::new()];
    if is_running {
        let at = local_url(spec, local.proxy_address()).map(|url| format!(" at {url}"));
        lines.push(format!("{} is running{}", spec.name, at.unwrap_or_default()));
    }
    lines.push(
        "add --local to any command, as in `relupctl status --local`; stop everything with `relupctl local stop`".to_owned(),
    );
    Ok(lines.join("\n"))
}

fn local_url(spec: &AppSpec, proxy: Option<SocketAddr>) -> Option<String> {
    if let Some(own) = &spec.proxy {
        return Some(format!("http://{}:{}", own.first_domain().unwrap_or("localhost"), proxy?.port()));
    }
    // A `tcp` check does not show which protocol the app speaks.
    let checked = spec.health.checks.iter().filter_map(|check| match &check.probe {
        Probe::Http { url, .. } => Some(("http://", url.split('/').nth(2)?)),
        Probe::Tcp { address } => Some(("", address.as_str())),
        Probe::Exec { .. } => None,
    });
    let (scheme, checked) = checked.min_by_key(|(scheme, _)| scheme.is_empty()).unwrap_or_default();
    let address = spec.listen.as_ref().map_or(checked, |listen| listen.address.as_str());
    Some(format!("{scheme}localhost:{}", address.rsplit_once(':')?.1))
}

/// Where the proxies of real hosts serve the app.
pub(super) async fn proxied(
    session: &Session,
    spec: &AppSpec,
    certificates: &[v1::SiteCertificate],
) -> String {
    let is_secure = |one: &&v1::SiteCertificate| {
        let is_of_app =
            spec.proxy.as_ref().is_some_and(|proxy| proxy.domains.is_empty() || proxy.serves(&one.domain));
        one.state() == v1::CertificateState::Valid && is_of_app && !is_wildcard(&one.domain)
    };
    if let Some(secure) = certificates.iter().find(is_secure) {
        return format!("{} is served at https://{}", spec.name, secure.domain);
    }
    let list = answer(session.nodes().list_nodes(v1::ListNodesRequest {}).await);
    served_at(spec, &list.map(|list| list.nodes).unwrap_or_default())
}

fn served_at(spec: &AppSpec, nodes: &[v1::Node]) -> String {
    let name = &spec.name;
    if let Some(proxy) = &spec.proxy
        && let Some(domain) = proxy.first_domain()
    {
        return format!("{name} is served at http://{domain}{}", proxy.first_path());
    }
    let selected = nodes
        .iter()
        .filter(|node| spec.placement.iter().all(|(label, value)| node.labels.get(label) == Some(value)));
    let public =
        selected.clone().flat_map(|node| &node.public_addresses).find(|address| !address.contains(':'));
    // A single server's own address may be on loopback.
    let private = selected
        .filter(|node| node.address.parse().is_ok_and(|address: SocketAddr| !address.ip().is_loopback()))
        .find_map(|node| node.address.rsplit_once(':'));
    let host = public.map(String::as_str).or(private.map(|(host, _)| host));
    let example = host.map(|host| format!(", such as http://{host}")).unwrap_or_default();
    format!("{name} is served by the proxy of each host, by default on port 80{example}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(more: &str) -> AppSpec {
        let check = "health.check = [{ tcp = '127.0.0.1:4000' }]";
        relupd_core::spec::parse(&format!("name = 'shop'\n{check}\n{more}")).unwrap()
    }

    #[test]
    fn the_local_url_of_a_proxied_app_has_the_port_of_the_proxy() {
        let url = |more| local_url(&spec(more), "127.0.0.1:9000".parse().ok()).unwrap();
        assert_eq!(url("[proxy]"), "http://localhost:9000");
        assert_eq!(url("proxy.domains = ['shop.localhost']"), "http://shop.localhost:9000");
    }

    #[test]
    fn a_phoenix_host_that_the_proxy_does_not_serve_is_reported() {
        for (host, domains, warns) in [
            ("localhost", "['shop.org']", true),
            ("shop.org", "['staging.shop.org']", true),
            ("WWW.shop.org", "['shop.org', 'www.shop.org']", false),
            ("{{secret.HOST}}", "['shop.org']", false),
            ("shop.org", "[]", false),
        ] {
            let spec = spec(&format!("environment.PHX_HOST = '{host}'\nproxy.domains = {domains}"));
            assert_eq!(wrong_phoenix_host(&spec).is_some(), warns, "{host} and {domains}");
        }
    }

    #[test]
    fn a_second_domain_is_reported_unless_it_redirects_or_phoenix_knows_it() {
        let project = tempfile::tempdir().unwrap();
        fs::create_dir(project.path().join("config")).unwrap();
        let two = "proxy.domains = ['a.org', 'www.a.org']";
        let redirected = "proxy = { domains = ['a.org'], redirects = { 'www.a.org' = 'a.org' } }";
        let variable = "environment.PHX_HOST = 'a.org'";
        for (proxy, environment, configuration, warns) in [
            (two, variable, "# check_origin: false", true),
            (two, "", r#"url: [host: "a.org"]"#, true),
            (two, variable, "check_origin: :conn", false),
            (two, "", "", false),
            (redirected, variable, "", false),
        ] {
            fs::write(project.path().join("config/runtime.exs"), configuration).unwrap();
            let warning = unchecked_origins(project.path(), &spec(&format!("{proxy}\n{environment}")));
            assert_eq!(warning.is_some(), warns, "{proxy} {environment} {configuration}");
        }
    }

    #[test]
    fn a_site_that_leaves_a_host_is_reported() {
        let leaving = ["web-3".to_owned()];
        assert!(leaves_hosts(&spec("[proxy]"), &leaving).unwrap().line().contains("reach web-3"));
        assert_eq!(leaves_hosts(&spec("[proxy]"), &[]), None);
        assert_eq!(leaves_hosts(&spec(""), &leaving), None);
    }

    #[test]
    fn only_an_app_with_an_http_check_gets_a_url() {
        assert_eq!(local_url(&spec(""), None).unwrap(), "localhost:4000");
        let both =
            "name = 'shop'\nhealth.check = [{ tcp = '127.0.0.1:53' }, { http = 'http://127.0.0.1:8083/up' }]";
        assert_eq!(
            local_url(&relupd_core::spec::parse(both).unwrap(), None).unwrap(),
            "http://localhost:8083"
        );
    }

    #[test]
    fn a_proxied_app_is_served_at_its_domain_or_by_one_of_its_hosts() {
        let node = |address: &str, role: &str| v1::Node {
            address: address.to_owned(),
            labels: [("role".to_owned(), role.to_owned())].into(),
            ..Default::default()
        };
        let nodes =
            [node("127.0.0.1:7400", "web"), node("10.0.0.1:7400", "db"), node("[fd00::2]:7400", "web")];
        assert_eq!(
            served_at(&spec("proxy.domains = ['shop.org']"), &nodes),
            "shop is served at http://shop.org"
        );
        let anywhere = spec("nodes.labels.role = 'web'\n[proxy]");
        assert!(served_at(&anywhere, &nodes).ends_with("such as http://[fd00::2]"));
        assert!(served_at(&anywhere, &nodes[..2]).ends_with("on port 80"));
    }

    #[test]
    fn only_a_change_that_breaks_live_views_is_a_risk() {
        let project = tempfile::tempdir().unwrap();
        let at = |domains: &str| {
            let keys = format!(
                "environment.PHX_HOST = 'a.org'\nproxy = {{ ports = [4000], domains = [{domains}] }}"
            );
            relupd_core::spec::parse(&format!("name = 'shop'\n{keys}")).unwrap()
        };
        let is_risk = |old, new| breaks_live_views(project.path(), &at(old), &at(new)).is_some();
        assert!(!is_risk("'a.org'", "'b.org'"));
        fs::write(project.path().join("mix.exs"), "{:phoenix_live_view, \"~> 1.1\"}").unwrap();
        assert!(is_risk("'a.org'", "'b.org'") && is_risk("'a.org'", "'a.org', 'b.org'"));
        assert!(!is_risk("'b.org'", "'b.org'") && !is_risk("'b.org'", "'a.org'"));
    }
}

//! Checks that visitors cannot reach a private site at the app's own port, where nothing checks them.

use crate::connection::{Session, answer};
use relupd_core::spec::AppSpec;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

/// The audit's code for a port that is open to other hosts, and that setup has not closed.
const PROXY_BYPASS: &str = "proxy-bypass";

pub(super) async fn warn(session: &Session, spec: &AppSpec) {
    if spec.proxy.as_ref().is_none_or(|proxy| !proxy.is_private()) {
        return;
    }
    let app = spec.name.as_str();
    let mut client = session.audits().max_decoding_message_size(usize::MAX);
    let audit = answer(client.audit(v1::AuditRequest { app: app.to_owned() }).await);
    let Some(audit) = session.format.ok_or_warn(audit, "cannot check that the app's own ports are closed")
    else {
        return;
    };
    if let Some(warning) = warning(app, &audit.hosts) {
        session.format.note(warning);
    }
    session.format.note_unanswered(&audit.unanswered);
}

fn warning(app: &str, hosts: &[v1::HostAudit]) -> Option<Message> {
    let is_bypass = |finding: &v1::AuditFinding| finding.app == app && finding.code == PROXY_BYPASS;
    let open = hosts.iter().filter(|host| host.findings.iter().any(is_bypass));
    let names = Vec::from_iter(open.map(|host| host.node_name.as_str()));
    if names.is_empty() {
        return None;
    }
    Some(message!(
        "warning: the site of {app} is private, but the app's own port is open on {}, so anybody who can reach that \
         port gets in", names.join(", ");
        hint: "unless another firewall closes it, run `relupctl setup --close-ports`, or make the app listen on 127.0.0.1"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, app: &str, code: &str) -> v1::HostAudit {
        let finding = v1::AuditFinding { app: app.to_owned(), code: code.to_owned(), ..Default::default() };
        v1::HostAudit { node_name: name.to_owned(), findings: vec![finding], ..Default::default() }
    }

    #[test]
    fn only_hosts_where_the_port_of_this_app_is_open_are_named() {
        let hosts = [
            host("n1", "shop", PROXY_BYPASS),
            host("n2", "blog", PROXY_BYPASS),
            host("n3", "shop", "open-epmd"),
        ];
        let text = warning("shop", &hosts).unwrap().text;
        assert!(text.contains("is open on n1, so"), "{text}");
        assert!(warning("shop", &hosts[1..]).is_none());
    }
}

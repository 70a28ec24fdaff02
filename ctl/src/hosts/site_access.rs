//! Confirms that the hosts keep strangers out of a private site. Each check is about the hosts as they are, and not about
//! what a command has changed, so a repeated command fails for as long as the first would.

use crate::connection::{Session, answer, stored_spec};
use crate::scope::time_limit;
use crate::view::secret::is_site_password;
use relupd_core::spec::{AppSpec, Proxy};
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// A reload takes about a second, and a failed one is repeated after five.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A list of domains is a private part of any site.
fn private_site(spec: &AppSpec) -> Option<&Proxy> {
    spec.proxy.as_deref().filter(|proxy| proxy.guards().is_some())
}

/// Fails if the proxy is to guard the site, and a running instance can be reached without the proxy. This is for a spec that is
/// applied without a rollout, whose checks would refuse it.
pub(crate) async fn refuse_open_ports(session: &Session, spec: &AppSpec) -> anyhow::Result<()> {
    let Some(guarded) = spec.proxy.as_deref().and_then(Proxy::guards) else { return Ok(()) };
    let request = v1::CheckOwnPortsRequest { app: spec.name.to_string() };
    let open = match session.audits().check_own_ports(request).await {
        // A new app has no instance. An older daemon cannot confirm the access either, which fails the command.
        Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => return Ok(()),
        checked => answer(checked)?.open,
    };
    ensure!(
        open.is_empty(),
        "nothing was changed: with this spec, {guarded}, but the own port of {} is open on {}, so clients could \
         bypass the proxy", spec.name, open.join(", ");
        hint: "run `relupctl setup` in the app's project, which closes it, or make the app listen on 127.0.0.1"
    );
    Ok(())
}

/// Waits until every proxy enforces the spec that was just applied, if that is private.
pub(crate) async fn confirm_spec(
    session: &Session,
    spec: &AppSpec,
    before: Option<&Proxy>,
    is_repeat: bool,
) -> anyhow::Result<()> {
    if !private_site(spec).is_some_and(|after| needs_confirmation(before, after, is_repeat)) {
        return Ok(());
    }
    confirm(session, spec.name.as_str()).await
}

/// Like [`confirm_spec`], after the rollout of a plan, which may have brought a spec.
pub(crate) async fn confirm_plan(session: &Session, app: &str, before: Option<&Proxy>) -> anyhow::Result<()> {
    if !rules_of(session, app).await.is_some_and(|after| needs_confirmation(before, &after, false)) {
        return Ok(());
    }
    confirm(session, app).await
}

/// A command that changes something else succeeds while a host is down. One that changes nothing may repeat a command
/// whose rules were not confirmed.
fn needs_confirmation(before: Option<&Proxy>, after: &Proxy, is_repeat: bool) -> bool {
    let has_same_rules = |before: &Proxy| {
        before.allow == after.allow
            && before.trusted == after.trusted
            && before.password_secret == after.password_secret
            && before.domains_from == after.domains_from
            && before.https.is_some() == after.https.is_some()
    };
    is_repeat || !before.is_some_and(has_same_rules)
}

/// Waits until every proxy requires the new password, if one of these secrets is the site's.
pub(crate) async fn confirm_secrets(
    session: &Session,
    app: &str,
    secrets: &[v1::Secret],
) -> anyhow::Result<()> {
    if secrets.iter().any(is_site_password) { confirm(session, app).await } else { Ok(()) }
}

/// The rules that the cluster has for the site of this spec. `None` unless both are private.
pub(crate) async fn stored_rules(session: &Session, spec: &AppSpec) -> Option<Proxy> {
    private_site(spec)?;
    rules_of(session, spec.name.as_str()).await
}

/// The rules that the cluster has for this app's site. `None` unless it is private.
pub(crate) async fn rules_of(session: &Session, app: &str) -> Option<Proxy> {
    let request = v1::GetAppRequest { name: app.to_owned() };
    let app = time_limit::call(session, session.apps().get_app(request)).await.ok()?.app?;
    private_site(&stored_spec::parse(&app.name, &app.spec).ok()?).cloned()
}

/// Waits until each host of the app confirms that its proxy has loaded the site's current rules.
pub(crate) async fn confirm(session: &Session, app: &str) -> anyhow::Result<()> {
    let stored = "the change is stored, but";
    let mut failure = message!("{stored} the cluster did not confirm in time that the proxies enforce it");
    let polling = async {
        loop {
            let request = v1::CheckSiteAccessRequest { app: app.to_owned() };
            let checked = session.audits().check_site_access(request).await;
            match checked {
                // The password was set before the app's first spec.
                Err(status) if status.code() == Code::NotFound => return true,
                Err(status) if status.code() == Code::Unimplemented => {
                    failure = message!(
                        "{stored} this daemon cannot confirm that the proxies enforce it";
                        hint: "upgrade relupd on every node"
                    );
                    return false;
                }
                checked => match answer(checked) {
                    Ok(checked) if checked.unconfirmed.is_empty() => return true,
                    Ok(checked) => failure = not_enforced(&checked.unconfirmed),
                    Err(error) => {
                        let context = format!("{stored} it is unknown whether the proxies enforce it");
                        failure = Message::of(&error).context(context);
                    }
                },
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_confirmed = timeout(LOAD_TIMEOUT, Box::pin(polling)).await.unwrap_or(false);
    if is_confirmed { Ok(()) } else { Err(failure.into()) }
}

fn not_enforced(hosts: &[v1::Unanswered]) -> Message {
    let names = Vec::from_iter(hosts.iter().map(|host| host.node_name.as_str())).join(", ");
    let reasons = hosts.iter().map(|host| Message::from_line(&host.reason).context(host.node_name.as_str()));
    Message::join(reasons, "; ")
        .context(format!("the change is stored, but {names} may still admit visitors by the earlier rules"))
        .with_hint(
            "a host applies it as soon as relupd and its proxy work there, so fix that, or shut the host down and \
             run `relupctl node remove NODE`; then run the same command again to check",
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_names_each_host_with_its_reason() {
        let host = |name: &str, reason: &str| v1::Unanswered {
            node_name: name.to_owned(),
            reason: reason.to_owned(),
        };
        let text = not_enforced(&[host("n2", "no reload"), host("n3", "unreachable")]).text;
        assert!(text.contains("n2, n3 may still admit visitors"), "{text}");
        assert!(text.ends_with("n2: no reload; n3: unreachable"), "{text}");
    }

    #[test]
    fn a_command_that_changes_the_rules_or_is_repeated_needs_confirmation() {
        let site = |network: &str| Proxy { allow: [network.to_owned()].into(), ..Proxy::default() };
        let (wide, narrow) = (site("10.0.0.0/8"), site("10.0.0.0/24"));
        assert!(!needs_confirmation(Some(&wide), &wide, false));
        assert!(needs_confirmation(Some(&wide), &wide, true));
        assert!(needs_confirmation(Some(&wide), &narrow, false));
        assert!(needs_confirmation(None, &wide, false));
    }
}

use super::*;
use crate::spec::{DistributionMode, read, to_toml};

const WEB: &str = "proxy.domains = ['shop.example.com']";

fn release(libraries: &[&str], vm_args: &str) -> ReleaseTraits {
    ReleaseTraits::new(|name| libraries.contains(&name), &[vm_args.to_owned()])
}

fn phoenix() -> ReleaseTraits {
    release(&["phoenix", "ssl"], "")
}

fn written(lines: &str) -> AppSpec {
    read(&format!("name = 'shop'\n{lines}")).unwrap()
}

fn deployed(lines: &str) -> AppSpec {
    written(lines).with_defaults(&phoenix(), None)
}

#[test]
fn the_shortest_spec_behaves_like_one_that_sets_every_safe_value() {
    let long = "keep = 5\ndistribution.mode = 'tls'\n\
        environment = { PORT = '{{app.port}}', PHX_SERVER = 'true', PHX_HOST = 'shop.example.com' }\n\
        proxy = { domains = ['shop.example.com'], failover = true }\n\
        health = { interval = '2s', unhealthy_after = 2, restart_after = '60s', restart_stuck = true }\n\
        upgrade = { canary_bake = '30s', bake = '5s', stateful = 'restart', gates.peers = 'fail' }";
    assert_eq!(deployed(WEB).as_explicit(), deployed(long).as_explicit());
}

#[test]
fn a_stored_spec_prints_as_it_was_written_and_reads_back_the_same() {
    let opt_outs = "keep = 'all'\ndistribution.mode = 'release'\nproxy.failover = false\n\
        health = { restart_after = 'never', restart_stuck = false, min_healthy = 0, check = [] }";
    for lines in ["", WEB, opt_outs, "upgrade.bake = '30s'\nhealth.interval = '5s'"] {
        let stored = deployed(lines);
        assert_eq!(stored.as_written(), written(lines), "{lines}");
        assert_eq!(read(&to_toml(&stored)).unwrap().with_defaults(&phoenix(), None), stored, "{lines}");
    }
    let chosen = deployed(opt_outs);
    assert_eq!((chosen.keep, chosen.restart_after, chosen.has_failover()), (None, None, false));
    assert!(chosen.health.checks.is_empty());
}

#[test]
fn a_key_that_is_set_keeps_the_meaning_that_it_had_beside_the_others() {
    let spec = deployed("upgrade.bake = '2m'\nhealth.interval = '30s'");
    assert_eq!((spec.upgrade.canary_bake, spec.health.unhealthy_after), (None, 3));
    assert_eq!(spec.restart_after, Some(Duration::from_secs(90)));
    assert_eq!(deployed("upgrade.canary = 0").upgrade.bake, CANARY_BAKE);
}

#[test]
fn a_worker_gets_no_web_variables_and_no_value_of_stateful() {
    let worker = deployed("");
    assert_eq!((worker.environment.len(), worker.upgrade.hot.stateful), (0, None));
    assert!(!worker.may_generate_signing_key());
    assert!(deployed(WEB).may_generate_signing_key());
    let required = format!("{WEB}\nenvironment.KEY = '{{{{secret.SECRET_KEY_BASE}}}}'");
    assert!(!deployed(&required).may_generate_signing_key());
}

#[test]
fn a_secret_is_passed_unless_the_spec_or_relupd_has_a_use_for_its_name() {
    let lines =
        "environment = { MODE = 'plain', RENAMED = '{{secret.OLD}}' }\nproxy.password = '{{secret.SITE}}'";
    let names = ["HOME", "MAIL_KEY", "MODE", "OLD", "PORT", "RELUPD_LISTEN", "SITE"].map(str::to_owned);
    let mut spec = deployed(lines);
    spec.pass_secrets(&names);
    assert_eq!(Vec::from_iter(names.iter().filter(|name| spec.passes_secret(name))), ["MAIL_KEY"]);
    spec.pass_secrets([]);
    assert_eq!(spec, deployed(lines));
}

#[test]
fn distribution_is_closed_unless_that_would_split_a_cluster_or_rename_a_database() {
    use DistributionMode::{Off, Release, Tls};
    let (stock, clustered) = ("-sname shop\n-setcookie shop_cookie", "-name shop@10.0.0.1");
    let idle = RunningDistribution { is_inspected: true, ..RunningDistribution::default() };
    let cases = [
        ("", release(&[], stock), None, Off),
        ("", release(&["ssl"], stock), None, Tls),
        ("", release(&[], clustered), None, Release),
        ("environment.RELEASE_NODE = 'shop@{{node.address}}'", phoenix(), None, Release),
        (WEB, phoenix(), Some(idle), Tls),
        ("", phoenix(), Some(idle), Release),
        ("", release(&[], stock), Some(idle), Off),
        (WEB, phoenix(), Some(RunningDistribution { has_plain_peers: true, ..idle }), Release),
        (WEB, phoenix(), Some(RunningDistribution { has_named_data: true, mode: Off, ..idle }), Off),
        (WEB, phoenix(), Some(RunningDistribution::default()), Release),
        ("", phoenix(), Some(RunningDistribution { mode: Tls, ..idle }), Tls),
    ];
    for (lines, release, running, expected) in cases {
        let spec = written(lines).with_defaults(&release, running.as_ref());
        assert_eq!(spec.distribution.mode, expected, "{lines} {release:?} {running:?}");
        let is_open = expected == Release && (release.names_vm || lines.contains("RELEASE_NODE"));
        assert_eq!(spec.environment.contains_key(BIND_VARIABLE), is_open, "{lines} {release:?}");
    }
}

#[test]
fn a_cookie_is_guessable_if_it_is_short_or_from_a_template() {
    let is_guessable = |line: &str| release(&[], line).has_guessable_cookie;
    assert!(
        is_guessable("-setcookie shop") && is_guessable("export RELEASE_COOKIE=\"a_very_long_secret_word\"")
    );
    for line in ["-setcookie ${COOKIE}", "# -setcookie shop", "-setcookie KQZPWJXHVNRMBTLDFGSY", ""] {
        assert!(!is_guessable(line), "{line}");
    }
}

#[test]
fn before_the_raise_only_a_new_app_or_a_removed_key_relies_on_a_default() {
    let old = "keep = 3\nenvironment.PORT = '{{app.port}}'\nproxy.domains = ['shop.example.com']";
    let applied = written(old).as_explicit();
    assert_eq!(deployed(old).defaults_relied_on(Some(&applied)), [""; 0]);
    assert_eq!(deployed(WEB).defaults_relied_on(Some(&applied)), ["keep", "environment.PORT"]);
    let of_new_app = deployed(old).defaults_relied_on(None);
    assert!(
        of_new_app.contains(&"proxy.failover".to_owned()) && !of_new_app.contains(&"upgrade.bake".to_owned())
    );
}

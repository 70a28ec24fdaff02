//! The names that apps list, their orders, and the hosts that serve apps which they do not run.

use super::proposals::propose;
use super::world::{AppSpec, Misbehaviour, World, app, node, parse};
use jiff::{SignedDuration, Timestamp};
use relupd_core::clock::Monotonic;
use relupd_core::failover;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, RaftId};
use relupd_core::listed::checks::CheckSchedule;
use relupd_core::listed::{self, MAX_NAMES, orders};
use relupd_core::notify::alerts;
use relupd_core::state::app::App;
use relupd_core::state::app::https::{Chain, HttpsChange, KEYS, SealedKey};
use relupd_core::state::app::listed::{DnsState, DomainChange};
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use std::collections::BTreeSet;
use std::time::Duration;

const CA: &str = "https://ca.example/";

fn hour(number: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(number)
}

fn spec(name: &str, proxy: &str) -> AppSpec {
    parse(&format!("name = '{name}'\nroot = '/opt/{name}'\n[proxy]\nports = [4000]\n{proxy}")).unwrap()
}

fn sealed() -> SealedKey {
    SealedKey { value: vec![1], keys: [(node(1), vec![2])].into() }
}

fn chain(name: &str) -> Chain {
    let pem = format!("{name}\n-----END CERTIFICATE-----\nintermediate\n");
    Chain {
        pem,
        names: [name.to_owned()].into(),
        issuer: String::new(),
        not_before: hour(0),
        not_after: hour(2000),
    }
}

struct Shop(World);

impl Shop {
    fn new() -> Self {
        let https = format!("https = {{ accept_terms = true, directory = {CA:?} }}");
        Self(World::settled(
            2,
            spec("shop", &format!("domains = ['shop.org']\ndomains_from = '/domains'\n{https}")),
        ))
    }

    fn app(&self) -> &App {
        &self.0.state.apps[&app()]
    }

    fn change(&mut self, at: i64, change: DomainChange) {
        self.0.apply_at(hour(at), Command::ChangeDomains { app: app(), change: Box::new(change) }).unwrap();
    }

    fn https(&mut self, change: HttpsChange) {
        self.0.apply_at(hour(0), Command::ChangeHttps { app: app(), change: Box::new(change) }).unwrap();
    }

    /// Returns whether the reply had to be recorded.
    fn reply_of(&mut self, app: &AppName, at: i64, entries: &[&str]) -> bool {
        let (state, entries) =
            (&self.0.state, Vec::from_iter(entries.iter().map(|entry| (*entry).to_owned())));
        let listing = listed::listing(state, &state.apps[app], &entries);
        let is_news = listed::is_news(state, &state.apps[app], &listing, hour(at));
        if is_news {
            let change = Box::new(DomainChange::Listed(listing));
            self.0.apply_at(hour(at), Command::ChangeDomains { app: app.clone(), change }).unwrap();
        }
        is_news
    }

    fn reply(&mut self, at: i64, entries: &[&str]) -> bool {
        self.reply_of(&app(), at, entries)
    }

    fn names(&self) -> Vec<&str> {
        self.app().listed.names.keys().map(String::as_str).collect()
    }

    fn set_dns(&mut self, name: &str, dns: DnsState) {
        self.change(0, DomainChange::Checked { names: [(name.to_owned(), dns)].into() });
    }

    fn certify_own_domain(&mut self) {
        let domain = "shop.org".to_owned();
        self.https(HttpsChange::Request { domain: domain.clone(), directory: CA.to_owned(), key: sealed() });
        let key = self.app().https.requests[&domain].key;
        self.https(HttpsChange::Issue { chain: chain(&domain), domain, key, renew_at: hour(1500) });
    }

    fn issue(&mut self, at: i64, name: &str) {
        if orders::needs_key(&self.app().listed, hour(at)) {
            self.change(at, DomainChange::CreateKey { key: sealed() });
        }
        let (key, _) = self.app().listed.key.unwrap();
        self.change(at, DomainChange::issued(name, &chain(name), key, CA, hour(1000)));
    }
}

#[test]
fn a_name_goes_only_after_a_day_of_successful_replies_without_it() {
    let mut shop = Shop::new();
    assert!(shop.reply(0, &["a.org", " B.org. ", "bücher.example", "a.org"]));
    assert_eq!(shop.names(), ["a.org", "b.org", "xn--bcher-kva.example"]);
    assert!(!shop.reply(1, &["b.org", "bücher.example", "a.org"]));

    for at in 2..=20 {
        shop.reply(at, if at == 10 { &["b.org"] } else { &[] });
    }
    shop.change(20, DomainChange::ListFailed { reason: "500".to_owned() });
    shop.reply(100, &[]);
    assert!(!shop.reply(100, &[]));
    // Two hours count for this gap, in which nobody has polled.
    for at in 200..=203 {
        shop.reply(at, &[]);
    }
    assert_eq!(shop.names().len(), 3);
    shop.reply(204, &[]);
    assert_eq!(shop.names(), ["b.org"]);
    shop.change(205, DomainChange::Drop { names: ["b.org".to_owned()].into() });
    assert_eq!(shop.names(), [] as [&str; 0]);
}

#[test]
fn a_spec_beats_a_list_and_the_first_list_beats_the_second() {
    let mut shop = Shop::new();
    let blog: AppName = "blog".parse().unwrap();
    shop.reply(0, &["a.org", "x.blog.org", "x.y.blog.org"]);
    let claims = spec("blog", "domains = ['*.blog.org', 'news.org']\ndomains_from = '/domains'");
    shop.0.apply(Command::ApplyApp { spec: claims }).unwrap();
    shop.reply_of(&blog, 1, &["a.org", "b.org"]);
    shop.reply(
        1,
        &[
            "a.org",
            "b.org",
            "x.blog.org",
            "x.y.blog.org",
            "news.org",
            "*.c.org",
            "a b",
            "10.0.0.1",
            "\x1b[2J",
        ],
    );

    assert_eq!(shop.names(), ["a.org", "x.y.blog.org"]);
    let refused = &shop.app().listed.refused.entries;
    assert_eq!(
        Vec::from_iter(refused.keys()),
        ["*.c.org", "10.0.0.1", "?[2J", "a b", "b.org", "news.org", "x.blog.org"]
    );
    assert_eq!(refused["x.blog.org"], "it belongs to app blog");
    assert_eq!(shop.0.state.apps[&blog].listed.refused.entries["a.org"], "app shop has listed it first");
}

#[test]
fn a_deploy_that_claims_a_listed_name_drops_it_only_if_it_completes() {
    let blog: AppName = "blog".parse().unwrap();
    for completes in [false, true] {
        let mut shop = Shop(World::settled(2, spec("shop", "domains = ['shop.org']")));
        let listing = spec("blog", "domains = ['blog.org']\ndomains_from = '/domains'");
        shop.0.apply(Command::ApplyApp { spec: listing }).unwrap();
        let is_listed = |shop: &mut Shop| {
            shop.reply_of(&blog, 0, &["a.org"]);
            shop.0.state.app_that_lists("a.org").is_some()
        };
        assert!(is_listed(&mut shop));

        let plan = propose(&mut shop.0, &spec("shop", "domains = ['shop.org', 'a.org']"), None).unwrap();
        let rollout = shop.0.start_plan(plan).unwrap();
        assert!(is_listed(&mut shop));
        if !completes {
            shop.0.misbehave.insert((node(1), "upgrade"), Misbehaviour::Fails);
        }
        shop.0.run(rollout);
        assert_eq!(is_listed(&mut shop), !completes);
    }
}

#[test]
fn names_beyond_the_limit_are_refused_and_displace_none() {
    let mut shop = Shop::new();
    shop.reply(0, &["old.org"]);
    let names = Vec::from_iter((0..MAX_NAMES + 200).map(|number| format!("n{number}.org")));
    let reply = Vec::from_iter(names.iter().map(String::as_str).chain(["old.org"]));
    shop.reply(1, &reply);
    let listed = &shop.app().listed;
    assert_eq!((listed.names.len(), listed.refused.beyond_limit), (MAX_NAMES, 201));
    assert!(listed.names["old.org"].absent_since.is_none() && listed.refused.entries.len() <= 100);
    assert!(!shop.reply(2, &reply));
}

#[test]
fn only_a_name_that_reaches_the_cluster_is_ordered_and_the_specs_domains_go_first() {
    let mut shop = Shop::new();
    shop.https(HttpsChange::CreateAccount { thumbprint: "t".to_owned(), key: sealed() });
    shop.reply(0, &["a.org", "b.org", "c.org", "shop.org"]);
    shop.set_dns("a.org", DnsState::Ready);
    shop.set_dns("shop.org", DnsState::Ready);
    shop.set_dns("b.org", DnsState::Missing);
    assert_eq!(orders::due(shop.app(), hour(0)), [] as [&str; 0]);
    shop.certify_own_domain();
    assert_eq!(orders::due(shop.app(), hour(0)), ["a.org"]);

    shop.issue(0, "a.org");
    assert_eq!(shop.app().listed.chain("a.org"), Some(chain("a.org")));
    assert_eq!(orders::due(shop.app(), hour(999)), [] as [&str; 0]);
    shop.set_dns("c.org", DnsState::Ready);
    assert_eq!(orders::due(shop.app(), hour(1000)), ["c.org", "a.org"]);
    let raised = format!("{:?}", alerts::current(&shop.0.state, &Default::default(), hour(1999)));
    assert!(!raised.contains("a.org") && !raised.contains("b.org"), "{raised}");

    // The account, the spec's domain, and one key for the listed names: a renewal gets a new one.
    let first_key = shop.app().listed.keys();
    shop.issue(1000, "a.org");
    shop.issue(1000, "c.org");
    assert!(shop.app().listed.keys().is_disjoint(&first_key));
    assert_eq!((shop.app().secrets[KEYS].len(), shop.app().listed.intermediates.len()), (3, 1));
}

#[test]
fn a_new_name_is_checked_soon_and_again_when_an_operator_asks() {
    let mut shop = Shop::new();
    shop.https(HttpsChange::CreateAccount { thumbprint: "t".to_owned(), key: sealed() });
    shop.reply(0, &["a.org"]);
    let mut schedule = CheckSchedule::default();
    let mut is_due = |shop: &Shop, second| {
        !schedule
            .take_due(shop.app(), Monotonic::from_start(Duration::from_secs(second)), hour(0))
            .names
            .is_empty()
    };
    assert_eq!([0, 2].map(|second| is_due(&shop, second)), [false, true]);
    shop.set_dns("a.org", DnsState::Missing);
    assert_eq!([3, 17, 18, 46].map(|second| is_due(&shop, second)), [false, true, false, false]);
    shop.change(0, DomainChange::Refresh);
    assert!(is_due(&shop, 46));
}

#[test]
fn apps_can_share_a_domain_but_no_path() {
    let mut shop = Shop::new();
    let mut apply = |name, paths| {
        shop.0.apply(Command::ApplyApp {
            spec: spec(name, &format!("domains = ['shop.org']\npaths = {paths}")),
        })
    };
    apply("blog", "['/blog']").unwrap();
    apply("feed", "['/blog/feed']").unwrap();
    let taken =
        Rejection::DomainTaken { app: "blog".parse().unwrap(), domain: Some("shop.org/blog".to_owned()) };
    assert_eq!(apply("news", "['/news', '/blog']"), Err(taken));
    assert!(matches!(apply("blog", "[]"), Err(Rejection::DomainTaken { .. })));
}

#[test]
fn only_a_host_that_runs_a_proxy_gets_a_sites_keys_and_never_the_apps_other_secrets() {
    let mut shop = Shop::new();
    let mut elsewhere = spec("blog", "domains = ['blog.org']\npassword = '{{secret.DOOR}}'");
    elsewhere.placement.insert("blog".to_owned(), "yes".to_owned());
    let changes = [("blog".to_owned(), Some("yes".to_owned()))].into();
    shop.0.apply(Command::SetNodeLabels { node: node(1), changes }).unwrap();
    shop.0.apply(Command::ApplyApp { spec: elsewhere }).unwrap();
    let voters = BTreeSet::from([RaftId(1), RaftId(7), RaftId(8)]);
    let readable = |shop: &Shop| {
        [KEYS, "DOOR", "DATABASE_URL"]
            .map(|name| shop.0.state.keepers(&"blog".parse().unwrap(), name, &voters).contains(&node(2)))
    };
    assert_eq!(readable(&shop), [false; 3]);
    let enroll = Command::SetRunsProxy { node: node(2), runs_proxy: true };
    shop.0.apply(enroll.clone()).unwrap();
    assert_eq!(readable(&shop), [true, true, false]);
    assert!(!failover::is_forwarded(&shop.0.state, shop.app()), "every proxy has its own instance");

    shop.0.state.format = Format::OLDEST_LIVE;
    assert!(matches!(shop.0.state.proposable(enroll), Err(Rejection::FormatNotRaised { .. })));
}

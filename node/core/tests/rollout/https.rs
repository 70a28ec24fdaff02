//! Orders, renewals, and the keys of certificates.

use super::world::{World, app, parse};
use jiff::{SignedDuration, Timestamp};
use relupd_core::https::{self, Duty, schedule};
use relupd_core::ids::CommandId;
use relupd_core::notify::alerts;
use relupd_core::samples::node;
use relupd_core::state::Outcome;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::https::{Chain, HttpsChange, KEYS, Request, SealedKey};
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::webhook::alert::Alert;
use std::collections::BTreeMap;

const DOMAINS: [&str; 2] = ["a.example.com", "b.example.com"];
const CA: &str = "https://ca.example/";

fn day(number: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * number)
}

fn spec(directory: &str) -> relupd_core::spec::AppSpec {
    let proxy = format!(
        "domains = {DOMAINS:?}\nports = [4000]\nhttps = {{ accept_terms = true, directory = {directory:?} }}"
    );
    parse(&format!("name = 'shop'\nroot = '/opt/shop'\n[proxy]\n{proxy}")).unwrap()
}

fn sealed() -> SealedKey {
    SealedKey { value: vec![1], keys: [(node(1), vec![2])].into() }
}

fn chain(name: &str, from: i64) -> Chain {
    let (pem, issuer) = Default::default();
    Chain { pem, names: [name.to_owned()].into(), issuer, not_before: day(from), not_after: day(from + 90) }
}

struct Shop(World);

impl Shop {
    fn with_account() -> Self {
        let mut shop = Self(World::settled(2, spec(CA)));
        assert_eq!(shop.duties(0), [Duty::CreateAccount]);
        shop.change(HttpsChange::CreateAccount { thumbprint: "t".to_owned(), key: sealed() }).unwrap();
        shop
    }

    fn change(&mut self, change: HttpsChange) -> Outcome {
        self.0.apply_at(day(0), Command::ChangeHttps { app: app(), change: Box::new(change) })
    }

    fn duties(&self, on: i64) -> Vec<Duty> {
        https::duties(&self.0.state.apps[&app()], day(on))
    }

    fn request(&mut self, domain: &str) -> Request {
        let change =
            HttpsChange::Request { domain: domain.to_owned(), directory: CA.to_owned(), key: sealed() };
        self.change(change).unwrap();
        self.0.state.apps[&app()].https.requests[domain].clone()
    }

    fn issue(&mut self, domain: &str) {
        let (key, chain) = (self.request(domain).key, chain(domain, 0));
        self.change(HttpsChange::Issue { domain: domain.to_owned(), key, chain, renew_at: day(60) }).unwrap();
    }

    fn fail(&mut self, domain: &str, retry_after: Option<SignedDuration>) {
        let mut request = self.0.state.apps[&app()].https.requests[domain].clone();
        request.failure =
            Some(schedule::failure(request.failure.as_ref(), "no".to_owned(), retry_after, day(0)));
        self.change(HttpsChange::Fail { domain: domain.to_owned(), order: None, request }).unwrap();
    }

    fn keys(&self) -> usize {
        self.0.state.apps[&app()].secrets.get(KEYS).map_or(0, BTreeMap::len)
    }

    fn are_own(&self, on: i64) -> Vec<bool> {
        https::domains_of(&self.0.state.apps[&app()], day(on)).iter().map(|domain| domain.is_own).collect()
    }

    fn is_alerted(&self, domain: &str, on: i64) -> bool {
        let alert = Alert::SiteCertificate { app: app(), domain: domain.to_owned() };
        alerts::current(&self.0.state, &BTreeMap::new(), day(on)).contains_key(&alert)
    }
}

#[test]
fn nothing_is_ordered_before_the_first_deploy() {
    let mut shop = Shop(World::empty(1, spec(CA)));
    shop.change(HttpsChange::CreateAccount { thumbprint: "t".to_owned(), key: sealed() }).unwrap();
    assert_eq!(shop.duties(0), []);
}

#[test]
fn a_request_has_one_order_whichever_leader_places_it() {
    let mut shop = Shop::with_account();
    let request = shop.request(DOMAINS[0]);
    let (domain, key) = (DOMAINS[0].to_owned(), request.key);
    let order =
        |url: &str| HttpsChange::Order { domain: domain.clone(), key, url: url.to_owned(), warning: None };
    shop.change(order("first")).unwrap();
    let late_failure = HttpsChange::Fail { domain: domain.clone(), order: None, request };
    for late in [order("second"), late_failure] {
        assert_eq!(shop.change(late), Err(Rejection::KeysChanged));
    }
    assert_eq!(shop.0.state.apps[&app()].https.requests[&domain].order.as_deref(), Some("first"));
}

#[test]
fn a_failing_domain_waits_alone_and_no_operator_shortens_the_wait_that_the_ca_asks_for() {
    let (mut shop, [failing, other]) = (Shop::with_account(), DOMAINS.map(str::to_owned));
    shop.request(&failing);
    shop.fail(&failing, None);
    assert_eq!(shop.duties(0), [Duty::Request(other.clone())]);
    shop.change(HttpsChange::Renew { replaces_keys: false }).unwrap();
    assert_eq!(shop.duties(0)[0], Duty::Order(failing.clone()));
    assert!(!shop.is_alerted(&failing, 0));

    shop.fail(&failing, None);
    shop.fail(&failing, Some(SignedDuration::from_hours(24)));
    shop.change(HttpsChange::Renew { replaces_keys: false }).unwrap();
    assert_eq!(shop.duties(0), [Duty::Request(other)]);
    assert_eq!(shop.duties(1)[0], Duty::Order(failing.clone()));
    assert!(shop.is_alerted(&failing, 0));
}

#[test]
fn a_certificate_is_replaced_when_it_is_due_or_from_another_ca_and_its_key_is_dropped() {
    let mut shop = Shop::with_account();
    [DOMAINS, DOMAINS].concat().into_iter().for_each(|domain| shop.issue(domain));
    assert_eq!(shop.keys(), 3);
    let requests = DOMAINS.map(|domain| Duty::Request(domain.to_owned()));
    assert_eq!(shop.duties(59), DOMAINS.map(|domain| Duty::Ask(domain.to_owned())));
    assert_eq!(shop.duties(60), requests);
    shop.0.apply(Command::ApplyApp { spec: spec("https://other.example/") }).unwrap();
    assert_eq!(shop.duties(0), requests);
    assert!(shop.0.state.secret_versions(&app()).is_empty(), "the app gets no key");
}

#[test]
fn an_own_certificate_is_served_until_an_automatic_one_has_to_take_over() {
    let mut shop = Shop::with_account();
    shop.change(HttpsChange::SetOwn { chain: chain("*.example.com", -10), key: sealed() }).unwrap();
    assert_eq!((shop.duties(0), shop.are_own(0)), (vec![], vec![true, true]));
    assert_eq!((shop.duties(60).len(), shop.are_own(60)), (2, vec![true, true]));
    shop.issue(DOMAINS[0]);
    assert_eq!((shop.are_own(0), shop.are_own(60)), (vec![true, true], vec![false, true]));
    assert!(!chain("*.example.com", 0).covers("example.com") && !chain("*.com", 0).covers(DOMAINS[0]));
}

#[test]
fn a_restore_keeps_the_certificates_that_its_node_can_unseal() {
    let mut shop = Shop::with_account();
    shop.issue(DOMAINS[0]);
    for (number, kept) in [(1, 2), (2, 0)] {
        let (mut state, actor) = (shop.0.state.clone(), Actor::Agent(node(number)));
        state.restore(node(number), CommandId::from_parts(9, 9), &actor, day(0)).unwrap();
        assert_eq!(state.apps[&app()].https.keys().count(), kept);
    }
}

//! What a webhook's receiver gets, if it refuses some messages.

use super::world::{World, node, spec};
use jiff::Timestamp;
use relupd_core::format::FactOrText;
use relupd_core::notify::message::WebhookMessage;
use relupd_core::notify::progress::{DeliveryProgress, Post, PostFailure};
use relupd_core::state::command::Command;
use relupd_core::state::event::{Ending, EventDetail};
use relupd_core::state::rollout::{NotReady, Phase, Refusal};
use relupd_core::state::webhook::alert::Alert;
use relupd_core::state::webhook::{Delivery, DeliveryFailure, MAX_PENDING, MessageRange, WebhookSettings};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

const NAME: &str = "production";

struct Leader {
    world: World,
    progress: DeliveryProgress,
    accepted: Vec<Post>,
}

impl Leader {
    fn new(mut world: World, is_chat: bool) -> Self {
        let settings =
            WebhookSettings { sealed: Vec::new(), is_chat, apps: BTreeSet::new(), topics: BTreeSet::new() };
        world.apply(Command::SetWebhook { name: NAME.into(), settings: Some(settings) }).unwrap();
        Self { world, progress: DeliveryProgress::default(), accepted: Vec::new() }
    }

    /// Has an event for each name.
    fn with_alerts(is_chat: bool, names: impl IntoIterator<Item = String>) -> Self {
        let mut leader = Self::new(World::empty(1, spec()), is_chat);
        let alerts = names.into_iter().map(|name| Alert::OperatorCertificate { name }).collect();
        leader.world.apply(Command::SetAlerts { alerts, starts: Vec::new() }).unwrap();
        leader
    }

    fn report(&mut self, delivery: Delivery) {
        self.world.apply(Command::ReportDelivery { name: NAME.into(), delivery }).unwrap();
    }

    /// Posts until the message is delivered, or the attempt fails. `respond` returns the status.
    fn attempt(&mut self, mut respond: impl FnMut(&Post) -> u16) -> Option<DeliveryFailure> {
        self.report(Delivery::Begun);
        let state = self.world.state.clone();
        let through = state.webhooks[NAME].message.unwrap().through;
        let message = WebhookMessage::new(&state, NAME, &state.webhooks[NAME]);
        while let Some(post) = self.progress.next_post(&message) {
            let result = match respond(&post) {
                200 => {
                    self.accepted.push(post);
                    Ok(())
                }
                status => {
                    Err(PostFailure { reason: status.to_string(), status: Some(status), retry_after: None })
                }
            };
            if let Some(failure) = self.progress.record(&message, result, Timestamp::UNIX_EPOCH) {
                self.report(Delivery::Failed { through, failure: failure.clone() });
                return Some(failure);
            }
        }
        self.report(Delivery::Accepted { through });
        None
    }

    /// Returns the number of failed attempts.
    fn deliver(&mut self, mut respond: impl FnMut(&Post) -> u16) -> usize {
        (0..100).position(|_| self.attempt(&mut respond).is_none()).expect("the webhook is blocked")
    }

    fn bodies(&self) -> Vec<Value> {
        self.accepted.iter().map(|post| serde_json::from_str(&post.body).unwrap()).collect()
    }

    fn texts(&self) -> Vec<String> {
        let bodies = self.bodies();
        let events = bodies.iter().flat_map(|body| body["events"].as_array().unwrap());
        events.map(|event| event["text"].as_str().unwrap().to_owned()).collect()
    }

    fn dropped(&self) -> u64 {
        self.bodies().iter().map(|body| body["dropped"].as_u64().unwrap()).sum()
    }

    fn chat(&self) -> String {
        self.bodies().iter().map(|body| body["text"].as_str().unwrap()).collect::<Vec<_>>().join("\n")
    }
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{number:03}"))
}

fn text(name: &str) -> String {
    format!("the certificate of operator {name} expires within 30 days")
}

fn texts(count: usize) -> Vec<String> {
    names(count).map(|name| text(&name)).collect()
}

fn limit(bytes: usize, status: u16) -> impl Fn(&Post) -> u16 {
    move |post| if post.body.len() > bytes { status } else { 200 }
}

#[test]
fn a_message_that_is_too_large_arrives_in_order_in_parts_with_their_own_ids() {
    for (status, failures) in [(413, 0), (400, 0), (422, 0), (403, 5), (500, 5), (502, 5)] {
        let mut leader = Leader::with_alerts(false, names(120));
        assert_eq!(leader.deliver(limit(2_000, status)), failures, "{status}");
        assert_eq!((leader.texts(), leader.dropped()), (texts(120), 0));
        let ids: BTreeSet<_> = leader.accepted.iter().map(|post| &post.id).collect();
        assert_eq!(ids.len(), leader.accepted.len());
    }
}

#[test]
fn a_rate_limit_repeats_no_part_and_does_not_lengthen_the_wait() {
    let (mut leader, mut requests) = (Leader::with_alerts(false, names(40)), 0);
    let mut respond = |post: &Post| {
        requests += 1;
        if requests % 8 == 0 { 429 } else { limit(1_000, 413)(post) }
    };
    let attempts: Vec<u32> = (0..100).map_while(|_| Some(leader.attempt(&mut respond)?.attempts)).collect();
    assert!(attempts.len() > 1 && attempts.iter().all(|attempts| *attempts == 1), "{attempts:?}");
    assert_eq!(leader.texts(), texts(40));
}

#[test]
fn a_new_leader_repeats_the_same_parts() {
    let (mut leader, mut requests) = (Leader::with_alerts(false, names(40)), 0);
    let failed = leader.attempt(|post| {
        requests += 1;
        if requests == 10 { 503 } else { limit(1_000, 413)(post) }
    });
    let before = std::mem::take(&mut leader.accepted);
    assert!(failed.is_some() && !before.is_empty());
    leader.progress = DeliveryProgress::default();
    leader.deliver(limit(1_000, 413));
    assert!(leader.accepted.starts_with(&before));
}

#[test]
fn an_event_that_is_too_large_by_itself_is_cut() {
    for (status, failures) in [(413, 0), (400, 2), (500, 8), (502, 8)] {
        let mut leader = Leader::with_alerts(false, ["a".to_owned(), "b".repeat(3_000), "c".to_owned()]);
        assert_eq!(leader.deliver(limit(1_000, status)), failures);
        let cut = format!("{}…", &text(&"b".repeat(3_000))[..497]);
        assert_eq!((leader.texts(), leader.dropped()), (vec![text("a"), cut, text("c")], 0));
    }
}

#[test]
fn an_event_that_is_always_refused_is_dropped_and_named() {
    let respond = |post: &Post| if post.body.contains("operator 001") { 400 } else { 200 };
    let mut leader = Leader::with_alerts(false, names(3));
    let number = leader.world.state.webhooks[NAME].pending[1].number;
    leader.deliver(respond);
    assert_eq!((leader.texts(), leader.dropped()), (vec![text("000"), text("002")], 1));
    assert_eq!(Vec::from_iter(leader.accepted.iter().map(|post| post.drops)), [None, Some(number), None]);
    assert!(leader.bodies()[1]["refused"].as_str().unwrap().contains(&format!("-{number}-")));

    let mut leader = Leader::with_alerts(true, names(3));
    leader.deliver(respond);
    assert!(leader.chat().contains("dropped the event of 1970-01-01 00:00:00Z"), "{}", leader.chat());
}

#[test]
fn a_dropped_test_is_a_failure_but_blocks_nothing() {
    let mut leader = Leader::with_alerts(false, names(0));
    leader.world.apply(Command::TestWebhook { name: NAME.into() }).unwrap();
    let respond = |post: &Post| if post.drops.is_some() { 200 } else { 413 };
    assert_eq!(leader.attempt(respond).unwrap().reason, "the receiver refused the test event");
    assert_eq!(leader.attempt(respond), None);
}

#[test]
fn a_receiver_that_refuses_everything_loses_nothing() {
    for status in [400, 401, 403, 404, 410, 413, 429, 500, 503] {
        let (mut leader, mut first) = (Leader::with_alerts(false, names(5)), None);
        for attempts in 1..10 {
            let failure = leader.attempt(|post| {
                first.get_or_insert_with(|| post.clone());
                status
            });
            let failure = failure.unwrap();
            assert_eq!(failure.attempts, attempts);
            assert_eq!(failure.retry_at.as_second() == 86_400, status == 410);
        }
        leader.deliver(|_| 200);
        assert_eq!(leader.texts(), texts(5), "{status}");
        assert_eq!(leader.accepted, [first.unwrap()]);
    }
}

#[test]
fn a_flood_is_bounded_and_counts_what_it_lacks() {
    let mut leader = Leader::with_alerts(false, names(MAX_PENDING + 7));
    assert_eq!(leader.deliver(limit(20_000, 503)), 0);
    assert_eq!((leader.texts(), leader.dropped()), (texts(MAX_PENDING), 7));

    let mut leader = Leader::with_alerts(true, names(MAX_PENDING + 7).map(|name| name + &"<".repeat(500)));
    assert_eq!(leader.deliver(limit(2_000, 503)), 0);
    let chat = leader.chat();
    assert_eq!((chat.matches("the certificate").count(), chat.matches("and 497 more").count()), (10, 1));
}

#[test]
fn a_chat_message_has_the_whole_reason_for_a_refusal_and_names_the_cluster() {
    let mut leader = Leader::new(World::settled(1, spec()), true);
    let (id, reason) = (leader.world.start("0.2.0"), format!("{} the cause", "x".repeat(400)));
    let refusal = Refusal {
        node: Some(node(1)),
        check: "task".into(),
        reason: FactOrText::Fact(NotReady::TaskFailed { reason: reason.clone() }),
        remedy: String::new(),
    };
    let state = &mut leader.world.state;
    Arc::make_mut(state.rollouts.get_mut(&id).unwrap()).phase = Phase::Refused { reasons: vec![refusal; 2] };
    let mut webhook = (*state.webhooks[NAME]).clone();
    Arc::make_mut(&mut webhook.pending[0]).what =
        FactOrText::Fact(EventDetail::Ended { outcome: Ending::Refused });
    webhook.message = Some(MessageRange { through: webhook.pending[0].number, dropped: 0 });
    let body =
        DeliveryProgress::default().next_post(&WebhookMessage::new(state, NAME, &webhook)).unwrap().body;
    let end = format!("{reason} (and 1 more)\\n(production, cluster {})", state.cluster);
    assert!(body.contains("to 0.2.0 was refused: ") && body.contains(&end), "{body}");
}

#[test]
fn a_test_of_a_webhook_is_delivered() {
    let mut leader = Leader::new(World::empty(1, spec()), false);
    leader.world.apply(Command::TestWebhook { name: NAME.into() }).unwrap();
    assert_eq!(leader.deliver(|_| 200), 0);
    assert_eq!(leader.accepted.len(), 1);
}

//! Freezes, and the queues of webhooks.

use super::world::{World, app, node, spec};
use relupd_core::notify::message::WebhookMessage;
use relupd_core::notify::progress::DeliveryProgress;
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::webhook::alert::Alert;
use relupd_core::state::webhook::{Delivery, Topic, WebhookSettings};
use relupd_core::words;

fn freeze(reason: Option<&str>) -> Command {
    Command::SetFreeze { app: app(), reason: reason.map(str::to_owned) }
}

pub fn webhook(name: &str, apps: &[&str], topics: &[Topic]) -> Command {
    let (apps, topics) =
        (apps.iter().map(|app| app.parse().unwrap()).collect(), topics.iter().copied().collect());
    let settings = WebhookSettings { sealed: Vec::new(), is_chat: false, apps, topics };
    Command::SetWebhook { name: name.to_owned(), settings: Some(settings) }
}

#[test]
fn a_freeze_stops_only_new_rollouts_and_its_override_is_recorded() {
    let mut world = World::settled(2, spec());
    let plan = world.plan("0.2.0").unwrap();
    world.apply(freeze(Some("sale"))).unwrap();
    assert!(matches!(world.start_plan(plan), Err(Rejection::Frozen { .. })));
    let started = world.apply(Command::OverrideAndStart { plan, reason: "hotfix".into() });
    let Ok(Applied::Rollout(rollout)) = started else { panic!("{started:?}") };
    assert!(words::event(world.state.events.back().unwrap(), &world.state).ends_with("overridden: hotfix"));
    world.run(rollout);
    world.join(3);
    world.observe_all();
    assert!(world.catch_up().is_some());
}

#[test]
fn a_message_keeps_its_id_and_its_events_until_it_is_accepted() {
    let mut world = World::settled(2, spec());
    for command in [
        webhook("all", &[], &[]),
        webhook("other", &["other"], &[]),
        webhook("ends", &[], &[Topic::RolloutCompleted]),
    ] {
        world.apply(command).unwrap();
    }
    let report = |delivery| Command::ReportDelivery { name: "all".into(), delivery };
    let body = |world: &World| {
        DeliveryProgress::default()
            .next_post(&WebhookMessage::new(&world.state, "all", &world.state.webhooks["all"]))
            .unwrap()
    };
    let rollout = world.start("0.2.0");
    world.apply(report(Delivery::Begun)).unwrap();
    let (first, through) = (body(&world), world.state.webhooks["all"].message.unwrap().through);
    world.run(rollout);
    let lost =
        || Command::SetAlerts { alerts: [Alert::HostLost { node: node(2) }].into(), starts: Vec::new() };
    for command in
        [lost(), lost(), report(Delivery::Begun), report(Delivery::Accepted { through: through + 1 })]
    {
        world.apply(command).unwrap();
    }
    assert_eq!(body(&world), first);
    world.apply(report(Delivery::Accepted { through })).unwrap();
    let pending = |name: &str| {
        Vec::from_iter(world.state.webhooks[name].pending.iter().filter_map(|event| Topic::of(event)))
    };
    assert_eq!(pending("all"), [Topic::RolloutCompleted, Topic::HostLost]);
    assert_eq!((pending("other"), pending("ends")), (vec![Topic::HostLost], vec![Topic::RolloutCompleted]));
}

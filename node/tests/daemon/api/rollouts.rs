//! Plans and rollouts through the API.

use super::daemon::{Served, connect, plan, plan_id, refusal, start};
use super::world::{World, spec};
use relupd_core::ids::RolloutId;
use relupd_proto::api::v1;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tonic::transport::Channel;
use v1::event_service_client::EventServiceClient;
use v1::rollout_service_client::RolloutServiceClient;

async fn started(served: &Served) -> (Channel, RolloutServiceClient<Channel>, RolloutId) {
    let channel = connect(served).await;
    let plan = plan_id(&channel, "0.2.0").await;
    let rollout = start(&channel, &plan).await.unwrap().into_inner().rollout.unwrap();
    let id = rollout.summary.unwrap().id.parse().unwrap();
    (channel.clone(), RolloutServiceClient::new(channel), id)
}

#[tokio::test]
async fn a_plan_shows_the_checks_of_each_node_and_unknown_is_a_value() {
    let served = Served::start(World::settled(2, spec())).await;
    let plan = plan(&connect(&served).await, "0.2.0").await.unwrap().into_inner().plan.unwrap();
    let [first, second] = [&plan.steps[0], &plan.steps[1]].map(|step| step.preflight.as_ref().unwrap());
    // This daemon's store has neither release, so it cannot compare their cookies.
    let (cookie, of_the_node) = first.checks.split_last().unwrap();
    assert!(cookie.reason.starts_with("cannot tell whether 0.2.0 has the same cookie"), "{cookie:?}");
    let results: Vec<_> = of_the_node.iter().map(v1::Check::result).collect();
    assert_eq!(results[..2], [v1::CheckResult::Passed, v1::CheckResult::Unknown]);
    assert!(results[2..].iter().all(|result| *result == v1::CheckResult::Unknown), "not compared yet");
    assert!(first.no_answer.is_empty() && first.coming && !second.coming);
    assert_eq!(first.checks[1].reason, "this node is still fetching or checking the release");
    assert_eq!((second.checks.len(), second.no_answer.as_str()), (0, "no response within 2s"));
    let json = serde_json::to_value(&plan).unwrap();
    assert_eq!(json["steps"][0]["preflight"]["checks"][1]["result"], "unknown");
}

#[tokio::test]
async fn the_name_of_an_app_starts_its_newest_plan() {
    let served = Served::start(World::settled(2, spec())).await;
    let channel = connect(&served).await;
    let error = start(&channel, "shop").await.unwrap_err();
    assert!(error.message().contains("has no plan to start; hint: run `relupctl plan shop"), "{error}");
    assert_eq!(start(&channel, "cart").await.unwrap_err().code(), tonic::Code::InvalidArgument);
    plan_id(&channel, "0.2.0").await;
    let newest = plan_id(&channel, "0.2.0").await;
    let rollout = start(&channel, "shop").await.unwrap().into_inner().rollout.unwrap();
    assert_eq!(rollout.plan_id, newest);
}

#[tokio::test]
async fn single_nodes_of_a_plan_can_be_queried_again() {
    let served = Served::start(World::settled(2, spec())).await;
    let channel = connect(&served).await;
    let plan = plan(&channel, "0.2.0").await.unwrap().into_inner().plan.unwrap();
    let mut client = v1::plan_service_client::PlanServiceClient::new(channel);
    let mut has_checks = async |ask: &[&str]| {
        let ask = ask.iter().map(|&node| node.to_owned()).collect();
        let request = v1::GetPlanRequest { id: plan.id.clone(), ask };
        let plan = client.get_plan(request).await.unwrap().into_inner().plan.unwrap();
        plan.steps.iter().map(|step| step.preflight.is_some()).collect::<Vec<_>>()
    };
    assert_eq!(has_checks(&[]).await, [false, false]);
    assert_eq!(has_checks(&[&plan.steps[0].node_id]).await, [true, false]);
}

#[tokio::test]
async fn a_watch_ends_when_the_rollout_does() {
    let served = Served::start(World::settled(3, spec())).await;
    let (_, mut client, id) = started(&served).await;
    let request = v1::WatchRolloutRequest { rollout: String::new() };
    let mut changes = client.watch_rollout(request).await.unwrap().into_inner();
    let first = changes.message().await.unwrap().unwrap();
    assert_eq!(first.rollout.unwrap().summary.unwrap().phase(), v1::Phase::Preparing);
    served.cluster.run(id).await;
    let mut last = None;
    while let Some(change) = changes.message().await.unwrap() {
        last = change.rollout;
    }
    let last = last.unwrap();
    assert_eq!(last.summary.unwrap().phase(), v1::Phase::Completed);
    assert!(last.nodes.iter().all(|node| node.step() == v1::NodeStep::Committed), "{:?}", last.nodes);
}

#[tokio::test]
async fn the_end_of_a_watch_waits_a_few_seconds_for_the_reports_of_the_nodes() {
    let served = Served::start(World::settled(3, spec())).await;
    let (_, mut client, id) = started(&served).await;
    {
        let mut world = served.cluster.world.lock().await;
        world.run_until(id, |rollout| rollout.phase.is_terminal());
        let mut instances = world.state.apps.values().flat_map(|app| app.instances.values());
        assert!(instances.any(|instance| instance.observed.is_none()));
        served.cluster.states.send_replace(std::sync::Arc::new(world.state.clone()));
    }
    let began = monotonic();
    let request = v1::WatchRolloutRequest { rollout: id.to_string() };
    let mut changes = client.watch_rollout(request).await.unwrap().into_inner();
    let last = changes.message().await.unwrap().unwrap().rollout.unwrap();
    assert_eq!(last.summary.unwrap().phase(), v1::Phase::Completed);
    assert!(monotonic().since(began) >= Duration::from_secs(3), "the watch did not wait");
}

#[tokio::test]
async fn explain_names_the_nodes_that_a_rollout_waits_for() {
    let served = Served::start(World::settled(3, spec())).await;
    let (_, mut client, id) = started(&served).await;
    {
        let mut world = served.cluster.world.lock().await;
        assert!(world.tick(id), "orders to prepare");
        served.cluster.states.send_replace(std::sync::Arc::new(world.state.clone()));
    }
    let request = v1::ExplainRolloutRequest { rollout: "shop".to_owned() };
    let explained = client.explain_rollout(request).await.unwrap().into_inner();
    let texts: Vec<&str> = explained.waiting_for.iter().map(|condition| condition.text.as_str()).collect();
    assert!(texts.iter().any(|text| text.contains("node n1: preparing")), "{texts:?}");
}

#[tokio::test]
async fn an_ended_rollout_can_be_shown_and_not_paused() {
    let served = Served::start(World::settled(3, spec())).await;
    let (_, mut client, id) = started(&served).await;
    served.cluster.run(id).await;
    let request = v1::GetRolloutRequest { rollout: "shop".to_owned() };
    let shown = client.get_rollout(request).await.unwrap().into_inner().rollout.unwrap();
    assert_eq!(shown.summary.unwrap().id, id.to_string());
    let request = v1::PauseRolloutRequest { rollout: String::new() };
    let (_, name, _) = refusal(client.pause_rollout(request).await);
    assert_eq!(name, "not-found");
    let request = v1::PauseRolloutRequest { rollout: id.to_string() };
    let (_, name, _) = refusal(client.pause_rollout(request).await);
    assert_eq!(name, "rejected");
}

#[tokio::test]
async fn pause_resume_and_abort_reach_the_state() {
    let served = Served::start(World::settled(3, spec())).await;
    let (_, mut client, id) = started(&served).await;
    let paused = client.pause_rollout(v1::PauseRolloutRequest { rollout: String::new() }).await;
    let paused = paused.unwrap().into_inner().rollout.unwrap().summary.unwrap();
    assert!(!paused.paused_by.is_empty());
    let resumed = client.resume_rollout(v1::ResumeRolloutRequest { rollout: String::new() }).await;
    assert_eq!(resumed.unwrap().into_inner().rollout.unwrap().summary.unwrap().paused_by, "");
    let mode = v1::AbortMode::Revert.into();
    client.abort_rollout(v1::AbortRolloutRequest { rollout: id.to_string(), mode }).await.unwrap();
    served.cluster.run(id).await;
    let request = v1::GetRolloutRequest { rollout: id.to_string() };
    let ended = client.get_rollout(request).await.unwrap().into_inner().rollout.unwrap().summary.unwrap();
    assert!(ended.ended_at.is_some(), "{ended:?}");
    assert!(ended.reason.contains("aborted"), "{ended:?}");
}

#[tokio::test]
async fn followed_events_continue_without_a_gap() {
    let served = Served::start(World::settled(3, spec())).await;
    let (channel, _, id) = started(&served).await;
    let mut client = EventServiceClient::new(channel);
    let request = v1::ListEventsRequest { follow: true, last: 1, ..Default::default() };
    let mut events = client.list_events(request).await.unwrap().into_inner();
    let first = events.message().await.unwrap().unwrap().event.unwrap();
    served.cluster.run(id).await;
    let second = events.message().await.unwrap().unwrap().event.unwrap();
    assert_eq!(second.number, first.number + 1);
    assert_eq!(second.rollout, id.to_string());
}

#[tokio::test]
async fn digest_and_last_command_belong_to_one_state_and_are_sent_on_request() {
    let served = Served::start(World::settled(3, spec())).await;
    let channel = connect(&served).await;
    let mut client = v1::cluster_service_client::ClusterServiceClient::new(channel.clone());
    let mut query = async |with_state_digest| {
        let request = v1::GetStatusRequest { with_state_digest, with_traffic: false };
        let cluster = client.get_status(request).await.unwrap().into_inner().cluster.unwrap();
        (cluster.last_command, cluster.state_digest)
    };
    assert_eq!(query(false).await, (String::new(), String::new()));
    let before = query(true).await;
    plan_id(&channel, "0.2.0").await;
    let state = served.cluster.states.borrow().clone();
    let after = query(true).await;
    assert_eq!(after, (state.last_command().unwrap().to_string(), state.digest().to_string()));
    assert!(after.0 != before.0 && after.1 != before.1);
}

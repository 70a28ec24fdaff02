//! Configures and tests webhooks.

use crate::api::context::{ApiContext, Rpc};
use crate::api::error::{internal, invalid, refused, unavailable};
use crate::api::{resolve, view};
use crate::notify::receiver::{self, Receiver};
use relupd_core::ids::AppName;
use relupd_core::message;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_core::state::webhook::{Topic, Webhook, WebhookSettings};
use relupd_proto::api::v1;
use std::sync::Arc;
use tonic::{Request, Response, Status};

const MAX_WEBHOOKS: usize = 32;
const MAX_URL: usize = 4096;

pub(crate) struct WebhookApi(pub(crate) ApiContext);

impl v1::webhook_service_server::WebhookService for WebhookApi {
    async fn set_webhook(&self, request: Request<v1::SetWebhookRequest>) -> Rpc<v1::SetWebhookResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let v1::SetWebhookRequest { name, url, chat, apps, events } = request.into_inner();
        let name = checked(name)?;
        let receiver = if url.len() <= MAX_URL { Receiver::new(&url) } else { None };
        let receiver = receiver
            .ok_or_else(|| invalid("invalid URL: expected one that starts with https:// or http://"))?;
        let state = self.0.fresh_state().await?;
        if state.webhooks.len() >= MAX_WEBHOOKS && !state.webhooks.contains_key(&name) {
            return Err(refused(message!(
                "the cluster already has {MAX_WEBHOOKS} webhooks"; hint: "remove one"
            )));
        }
        let sealed = |state: &ClusterState| {
            let sealing =
                self.0.member()?.signer.shared_sealing(state).map_err(|error| self.0.status(error))?;
            let settings = WebhookSettings {
                sealed: receiver.seal(&sealing).map_err(|error| internal(error.to_string()))?,
                is_chat: chat,
                apps: apps
                    .iter()
                    .map(|app| Ok(resolve::app(state, app)?.name().clone()))
                    .collect::<Result<_, Status>>()?,
                topics: events.iter().map(|event| topic(event)).collect::<Result<_, _>>()?,
            };
            Ok((Command::SetWebhook { name: name.clone(), settings: Some(settings) }, ()))
        };
        self.0.propose_fenced(actor, sealed).await?;
        Ok(Response::new(v1::SetWebhookResponse { signing_secret: receiver.signing_secret() }))
    }

    async fn list_webhooks(
        &self,
        request: Request<v1::ListWebhooksRequest>,
    ) -> Rpc<v1::ListWebhooksResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        Ok(Response::new(v1::ListWebhooksResponse { webhooks: state.webhooks.iter().map(listed).collect() }))
    }

    async fn remove_webhook(
        &self,
        request: Request<v1::RemoveWebhookRequest>,
    ) -> Rpc<v1::RemoveWebhookResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        self.0
            .propose(actor, Command::SetWebhook { name: checked(request.into_inner().name)?, settings: None })
            .await?;
        Ok(Response::new(v1::RemoveWebhookResponse {}))
    }

    async fn test_webhook(&self, request: Request<v1::TestWebhookRequest>) -> Rpc<v1::TestWebhookResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let name = checked(request.into_inner().name)?;
        self.0.propose(actor, Command::TestWebhook { name: name.clone() }).await?;
        let (mut states, later) = (self.0.states()?, self.0.local_state()?.next.event);
        let outcome = |state: &ClusterState| match state.webhooks.get(&name).map(Arc::as_ref) {
            None => Some(Err("it was removed".to_owned())),
            Some(Webhook { failure: Some(failure), .. }) => Some(Err(failure.reason.clone())),
            Some(Webhook { pending, .. }) => {
                pending.iter().all(|event| event.number >= later).then_some(Ok(()))
            }
        };
        // An earlier message may have to go first.
        let ended = tokio::time::timeout(
            receiver::TIMEOUT * 5 / 2,
            states.wait_for(|state| outcome(state).is_some()),
        )
        .await;
        match ended.ok().and_then(Result::ok).and_then(|state| outcome(&state)) {
            Some(Ok(())) => Ok(Response::new(v1::TestWebhookResponse {})),
            Some(Err(reason)) => Err(refused(message!(
                "cannot deliver to webhook {name}: {reason}";
                hint: "the cluster keeps trying; check the URL, and that the voters can reach it"
            ))),
            None => Err(unavailable(message!(
                "the test has not been delivered yet"; hint: "see `relupctl notify list`"
            ))),
        }
    }
}

/// Checks a webhook's name. The error does not repeat it, because it may be a secret URL that was given by mistake.
fn checked(name: String) -> Result<String, Status> {
    let problem = "invalid webhook name: expected a letter, followed by up to 39 of a-z 0-9 - _";
    name.parse::<AppName>().map(|_| name).map_err(|_| invalid(problem))
}

fn topic(name: &str) -> Result<Topic, Status> {
    let found = Topic::selectable().find(|topic| topic.name() == name);
    found.ok_or_else(|| invalid(message!("unknown event {name:?}"; hint: "see `relupctl notify set --help`")))
}

fn listed((name, webhook): (&String, &Arc<Webhook>)) -> v1::Webhook {
    v1::Webhook {
        name: name.clone(),
        chat: webhook.settings.is_chat,
        apps: webhook.settings.apps.iter().map(ToString::to_string).collect(),
        events: webhook.settings.topics.iter().map(|topic| topic.name().to_owned()).collect(),
        pending: u32::try_from(webhook.pending.len()).unwrap_or(u32::MAX),
        failure: view::optional(webhook.failure.as_ref().map(|failure| &failure.reason)),
        retry_at: webhook.failure.as_ref().map(|failure| view::time(failure.retry_at)),
    }
}

//! Applies changes to webhooks, their queues, and the alerts.

use super::about::About;
use super::{Context, DONE};
use crate::state::event::{Event, EventDetail};
use crate::state::migrate::rules::Change;
use crate::state::rejection::Rejection;
use crate::state::webhook::alert::{Alert, AlertStart};
use crate::state::webhook::{Delivery, MAX_PENDING, MessageRange, Topic, Webhook, WebhookSettings};
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

impl ClusterState {
    /// Adds, replaces or removes a webhook. A replaced one keeps its queue, so correcting its URL loses nothing.
    pub(super) fn set_webhook(
        &mut self,
        context: Context<'_>,
        name: &str,
        settings: Option<&WebhookSettings>,
    ) -> Outcome {
        let (old, name) = (self.webhooks.remove(name).map(Arc::unwrap_or_clone), name.to_owned());
        let event = match (settings.cloned(), old) {
            (None, None) => return Err(Rejection::NoSuchWebhook(name)),
            (None, Some(_)) => EventDetail::WebhookRemoved { name },
            (Some(settings), old) => {
                let (pending, dropped, message) =
                    old.map_or((VecDeque::new(), 0, None), |old| (old.pending, old.dropped, old.message));
                self.webhooks.insert(
                    name.clone(),
                    Arc::new(Webhook {
                        settings,
                        pending,
                        dropped,
                        message,
                        failure: None,
                        former_readers: BTreeSet::new(),
                    }),
                );
                EventDetail::WebhookSet { name }
            }
        };
        if self.webhooks.is_empty() {
            self.alerts = Arc::default();
        }
        self.add_event(context, About::CLUSTER, event);
        DONE
    }

    pub(super) fn test_webhook(&mut self, context: Context<'_>, name: &str) -> Outcome {
        self.webhook_mut(name)?.failure = None;
        self.add_event(context, About::CLUSTER, EventDetail::WebhookTested { name: name.to_owned() });
        DONE
    }

    /// Records the progress of a delivery. Ignores a report about another message, which a former leader may send.
    pub(super) fn report_delivery(&mut self, name: &str, delivery: &Delivery) -> Outcome {
        let webhook = self.webhook_mut(name)?;
        match (delivery, webhook.message.map(|message| message.through)) {
            (Delivery::Begun, None) => {
                let last = webhook.pending.back().map(|event| event.number);
                webhook.message = last
                    .map(|through| MessageRange { through, dropped: std::mem::take(&mut webhook.dropped) });
            }
            (Delivery::Accepted { through }, Some(current)) if *through == current => {
                webhook.pending.retain(|event| event.number > current);
                (webhook.message, webhook.failure) = (None, None);
            }
            (Delivery::Failed { through, failure }, Some(current)) if *through == current => {
                webhook.failure = Some(failure.clone());
            }
            _ => {}
        }
        DONE
    }

    /// Whether the state stores the alert. Without a webhook, it stores only a split Mnesia: that loses data, so it always
    /// gets an event.
    #[must_use]
    pub fn keeps_alert(&self, alert: &Alert) -> bool {
        !self.webhooks.is_empty() || matches!(alert, Alert::SplitMnesia { .. })
    }

    pub(super) fn set_alerts(
        &mut self,
        context: Context<'_>,
        alerts: &BTreeSet<Alert>,
        starts: &[AlertStart],
    ) -> Outcome {
        let alerts =
            Arc::new(BTreeSet::from_iter(alerts.iter().filter(|alert| self.keeps_alert(alert)).cloned()));
        let earlier = std::mem::replace(&mut self.alerts, Arc::clone(&alerts));
        for alert in alerts.symmetric_difference(&earlier) {
            let event = match starts.iter().find(|start| start.alert == *alert) {
                _ if earlier.contains(alert) && !self.format.has(Change::AlertDetails) => continue,
                _ if earlier.contains(alert) => EventDetail::AlertResolved(alert.clone()),
                Some(start) => EventDetail::AlertRaised(Box::new(start.clone())),
                None => EventDetail::Alert(alert.clone()),
            };
            let (app, node) = alert.subject();
            self.add_event(context, About { app, node, rollout: None }, event);
        }
        DONE
    }

    pub(super) fn queue_for_webhooks(&mut self, event: &Arc<Event>) {
        for (_, webhook) in self.webhooks.iter_mut().filter(|(name, webhook)| webhook.wants(name, event)) {
            let webhook = Arc::make_mut(webhook);
            // A test must go out even then, or its caller would take it for delivered.
            if webhook.pending.len() < MAX_PENDING || Topic::of(event) == Some(Topic::Test) {
                webhook.pending.push_back(Arc::clone(event));
            } else {
                webhook.dropped += 1;
            }
        }
    }

    fn webhook_mut(&mut self, name: &str) -> Result<&mut Webhook, Rejection> {
        self.webhooks
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or_else(|| Rejection::NoSuchWebhook(name.to_owned()))
    }
}

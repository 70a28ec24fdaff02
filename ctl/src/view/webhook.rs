//! Formats webhooks.

use crate::output::{human, table};
use relupd_proto::api::v1;

pub(crate) fn list_text(webhooks: &[v1::Webhook]) -> String {
    if webhooks.is_empty() {
        return "no webhooks yet; add one with `relupctl notify set NAME`".to_owned();
    }
    let mut table = table(&["webhook", "format", "apps", "events", "undelivered", "failure"]);
    let or_all = |names: &[String]| if names.is_empty() { "all".to_owned() } else { names.join(", ") };
    for v1::Webhook { name, chat, apps, events, pending, failure, retry_at } in webhooks {
        let retry = retry_at.map(|at| format!("; next attempt {}", human::ago(Some(&at), human::now())));
        let failure = human::or_dash(failure) + &retry.unwrap_or_default();
        let format = if *chat { "chat" } else { "JSON" };
        table.add_row([
            name.clone(),
            format.to_owned(),
            or_all(apps),
            or_all(events),
            pending.to_string(),
            failure,
        ]);
    }
    table.text()
}

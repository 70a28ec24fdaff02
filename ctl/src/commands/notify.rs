//! `relupctl notify`.

use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::files;
use crate::prompt::hidden::hidden_line;
use crate::view::webhook::list_text;
use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use relupd_core::state::webhook::Topic;
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};
use tonic::transport::Uri;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add or replace a webhook; its URL is read from stdin
    ///
    /// Prints the secret with which the receiver can verify signatures. Neither that nor the URL is shown again. A
    /// replaced webhook gets a new secret, and keeps its undelivered events.
    #[command(
        after_long_help = "Example:\n  relupctl notify set ops --chat --event rollout-rolled-back,host-lost"
    )]
    Set {
        /// Name of the webhook
        name: String,
        /// Send text for a Slack-compatible chat instead of JSON
        #[arg(long)]
        chat: bool,
        /// Leave out the events of other apps [default: all apps]
        #[arg(long = "app", value_name = "APP,...", value_delimiter = ',')]
        apps: Vec<String>,
        /// Send only these events [default: all]
        #[arg(
            long = "event",
            value_name = "EVENT,...",
            value_delimiter = ',',
            value_parser = PossibleValuesParser::new(Topic::selectable().map(Topic::name))
        )]
        events: Vec<String>,
    },
    /// List webhooks and their undelivered events
    ///
    /// `relupctl status` also lists those that fail.
    #[command(after_long_help = "Example:\n  relupctl notify list")]
    List,
    /// Send a test event, and wait for the result
    ///
    /// The leader sends it like any other event. A webhook that is failing is retried at once.
    #[command(after_long_help = "Example:\n  relupctl notify test ops")]
    Test {
        /// Name of the webhook
        name: String,
    },
    /// Remove a webhook
    ///
    /// Its undelivered events are dropped.
    #[command(after_long_help = "Example:\n  relupctl notify remove ops")]
    Remove {
        /// Name of the webhook
        #[arg(value_name = "NAME")]
        webhook: String,
    },
}

pub(crate) async fn run(command: Command, session: &Session) -> anyhow::Result<Exit> {
    let (mut client, format) = (session.webhooks(), session.format);
    match command {
        Command::Set { name, chat, apps, events } => {
            ensure!(
                !name.contains('/'),
                "webhook not set: its URL cannot be an argument, because command lines are visible to every user on this host";
                hint: "run `relupctl notify set NAME`, which reads the URL from stdin or asks for it"
            );
            let url = match io::stdin().is_terminal() {
                true => hidden_line("URL (hidden): ").await?.unwrap_or_default(),
                false => files::read_stdin()?,
            };
            if let Some(refusal) = discord_refusal(&name, &url, chat) {
                return Err(refusal.into());
            }
            // Only voters can seal the URL.
            let mut client = session.with_voter().await.map_or(client, |voter| voter.webhooks());
            let request = v1::SetWebhookRequest { name: name.clone(), url, chat, apps, events };
            let set = answer(client.set_webhook(request).await)?;
            format.print(&set, |set| match chat {
                true => format!("webhook {name} set"),
                false => format!("webhook {name} set; its signing secret is {}", set.signing_secret),
            })?;
            format.note(format!("try it with `relupctl notify test {name}`"));
        }
        Command::List => {
            let list = answer(client.list_webhooks(v1::ListWebhooksRequest {}).await)?;
            format.print(&list.webhooks, |all| list_text(all))?;
        }
        Command::Test { name } => {
            let tested = answer(client.test_webhook(v1::TestWebhookRequest { name: name.clone() }).await)?;
            format.print(&tested, |_| format!("webhook {name} accepted the test"))?;
        }
        Command::Remove { webhook } => {
            let removed =
                answer(client.remove_webhook(v1::RemoveWebhookRequest { name: webhook.clone() }).await)?;
            format.print(&removed, |_| format!("webhook {webhook} removed"))?;
        }
    }
    Ok(Exit::Done)
}

/// The error if Discord would refuse the messages. It accepts only the body of `--chat`, and only at its Slack-compatible
/// endpoint. The URL is a secret, so the error has no part of it.
fn discord_refusal(name: &str, url: &str, is_chat: bool) -> Option<Message> {
    let url: Uri = url.trim().parse().ok()?;
    let host = url.host()?.to_ascii_lowercase();
    let is_discord =
        matches!(host.rsplit('.').collect::<Vec<_>>()[..], ["com", "discord" | "discordapp", ..]);
    let is_accepted = is_chat && url.path().trim_end_matches('/').ends_with("/slack");
    (is_discord && !is_accepted).then(|| {
        message!(
            "webhook not set: Discord refuses these messages unless the webhook has --chat and its URL's path ends in /slack";
            hint: "run `relupctl notify set {name} --chat` with your other options, and enter such a URL"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::discord_refusal;

    #[test]
    fn discord_needs_chat_messages_at_its_slack_endpoint() {
        for (url, is_chat, refuses) in [
            ("https://discord.com/api/webhooks/1/TOKEN\n", true, true),
            ("https://Canary.Discord.com/api/v10/webhooks/1/TOKEN/github", true, true),
            ("https://discordapp.com/api/webhooks/1/TOKEN?thread_id=2/slack", true, true),
            ("https://discord.com/api/webhooks/1/TOKEN/slack", false, true),
            ("https://discord.com/api/webhooks/1/TOKEN/slack\n", true, false),
            ("https://discord.com/api/webhooks/1/TOKEN/slack?thread_id=2", true, false),
            ("https://notdiscord.com/TOKEN", true, false),
            ("https://discord.com.example.org/discord.com/TOKEN", false, false),
            ("not a URL", true, false),
        ] {
            let refusal = discord_refusal("ops", url, is_chat).map(|refusal| refusal.lines(""));
            assert_eq!(refusal.is_some(), refuses, "{url}");
            assert!(!refusal.unwrap_or_default().contains("TOKEN"), "{url}");
        }
    }
}

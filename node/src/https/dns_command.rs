//! Has one of an app's hosts run its `https.dns_command`, as a one-off command.

use crate::cluster::new_command_id;
use crate::query::{AppQuery, QueryRouter};
use relupd_core::ids::NodeId;
use relupd_core::state::app::App;
use relupd_core::{Message, bail, duration, message};
use relupd_net::membership::GossipView;
use relupd_proto::peer::v1::{DnsCommandQuestion, RunAnswer, RunQuestion};
use relupd_sys::clock::monotonic;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// How much of the end of the program's output is kept for an error.
const KEPT_BYTES: usize = 300;

pub(super) struct DnsCommand<'a> {
    hosts: &'a QueryRouter,
    app: &'a App,
    node: NodeId,
}

impl<'a> DnsCommand<'a> {
    /// Chooses a host that has the app's release.
    pub(super) fn new(hosts: &'a QueryRouter, app: &'a App, gossip: &GossipView) -> Result<Self, Message> {
        let is_current = |settled: &_| Some(settled) == app.current.as_ref();
        let mut installed = app.instances.iter().filter(|(node, instance)| {
            instance.settled.as_ref().is_some_and(is_current)
                && !app.ends_on(**node)
                && gossip.is_alive(**node)
        });
        let (&node, _) = installed.next().ok_or("no host with the app's release can run `dns_command`")?;
        Ok(Self { hosts, app, node })
    }

    /// `action` is `present` or `cleanup`. The program is stopped if it takes too long.
    pub(super) async fn run(&self, action: &str, record: &str, value: &str) -> Result<(), Message> {
        let ran = self.until_exit([action, record, value].map(str::to_owned).into()).await;
        ran.map_err(|error| error.context(format!("`dns_command` failed for `{action} {record}`")))
    }

    async fn until_exit(&self, arguments: Vec<String>) -> Result<(), Message> {
        let id = new_command_id().to_string();
        self.ask(AppQuery::DnsCommand(DnsCommandQuestion { id: id.clone(), arguments })).await?;
        let began = monotonic();
        let mut output = String::new();
        let mut from = 0;
        loop {
            let stop = monotonic().since(began) >= TIMEOUT;
            let question = RunQuestion { id: id.clone(), command: Vec::new(), from, stop };
            let RunAnswer { text, next, exit_code, failure, .. } = self.ask(AppQuery::Run(question)).await?;
            from = next;
            output += &text;
            output.drain(..output.ceil_char_boundary(output.len().saturating_sub(KEPT_BYTES)));
            let printed = if output.trim().is_empty() {
                String::new()
            } else {
                format!(", and printed {:?}", output.trim())
            };
            match exit_code {
                Some(0) => return Ok(()),
                _ if stop => bail!("it did not exit within {}{printed}", duration::format(TIMEOUT)),
                Some(code) => bail!("it exited with {code}{printed}"),
                None if !failure.is_empty() => return Err(Message::from_line(&failure)),
                None => {}
            }
        }
    }

    async fn ask(&self, query: AppQuery) -> Result<RunAnswer, Message> {
        let answer =
            self.hosts.ask(self.node, self.app.name(), query).await.map_err(|error| Message::of(&error))?;
        answer.run.ok_or_else(|| message!("the host's response is empty"))
    }
}

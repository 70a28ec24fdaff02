//! Relays a one-off command between the caller and the host that runs it. The command and its output are never logged.

use super::session::{ConsoleUser, Scope, SessionKind};
use crate::api::caller::Peer;
use crate::api::context::{Answers, ApiContext};
use crate::api::error::{invalid, refused, unavailable};
use crate::api::streaming;
use crate::cluster::new_command_id;
use crate::query::AppQuery;
use futures::FutureExt as _;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_proto::peer::v1::{RunAnswer, RunQuestion};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// Applies to the first request, and to the last poll of a daemon that is stopping.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

type Screen = mpsc::Sender<Result<v1::RunResponse, Status>>;

pub(super) async fn start(
    context: ApiContext,
    scope: Scope,
    peer: Peer,
    mut requests: Streaming<v1::RunRequest>,
) -> Result<Answers<v1::RunResponse>, Status> {
    let first = timeout(TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
    let v1::RunRequest { app, node, command, .. } = first.unwrap_or_default();
    expect_command(scope, &command)?;
    let user = ConsoleUser::admit(context, scope, peer, &app, Some(&node)).await?;
    let (screen, answers) = mpsc::channel(1);
    streaming::spawn(screen.clone(), async move {
        let relayed = Box::pin(relay(&user, command, requests, &screen));
        // The caller exits when it has the result, so that is sent after the session has ended.
        let last = user.run_session(SessionKind::Run, relayed).await;
        let _or_gone = screen.send(last).await;
    });
    Ok(answers.into())
}

pub(super) fn expect_command(scope: Scope, command: &[String]) -> Result<(), Status> {
    if scope == Scope::Host {
        return Err(refused("this socket cannot run commands"));
    }
    if command.is_empty() {
        return Err(invalid("the first request must have a command"));
    }
    Ok(())
}

/// Returns the last response, which has the exit code. If the polls end earlier, the host stops the command.
async fn relay(
    user: &ConsoleUser,
    command: Vec<String>,
    mut requests: Streaming<v1::RunRequest>,
    screen: &Screen,
) -> Result<v1::RunResponse, Status> {
    let (id, node_name) = (new_command_id().to_string(), user.name_of(user.nodes[0]));
    let on_node = |error: Message| error.context(node_name.as_str());
    user.check_again()?;
    // Recording the session can take long, and a caller who has given up by then expects that nothing runs.
    if screen.is_closed() || asks_to_stop(&mut requests) {
        return Err(refused("the command was cancelled before it started"));
    }
    let started =
        ask(user, AppQuery::Run(RunQuestion { id: id.clone(), command, ..RunQuestion::default() })).await;
    let version = started.map_err(|error| unavailable(on_node(error)))?.version;
    let response = |text: String| v1::RunResponse {
        node_name: node_name.clone(),
        version: version.clone(),
        text,
        ..v1::RunResponse::default()
    };
    let _or_gone = screen.send(Ok(response(String::new()))).await;
    let (mut poll, mut denied) = (RunQuestion { id, ..RunQuestion::default() }, None);
    loop {
        poll.stop = poll.stop || denied.is_some() || screen.is_closed() || asks_to_stop(&mut requests);
        let stop = AppQuery::Run(RunQuestion { stop: true, ..poll.clone() });
        let RunAnswer { text, next, exit_code, failure, altered, has_stderr, .. } =
            poll_host(user, AppQuery::Run(poll.clone()), stop).await?;
        poll.from = next;
        denied = denied.or_else(|| user.check_again().err());
        if denied.is_none() && !text.is_empty() {
            let _or_gone = screen.send(Ok(v1::RunResponse { altered, ..response(text) })).await;
        }
        if exit_code.is_some() || !failure.is_empty() {
            return match denied {
                Some(denied) => Err(denied),
                None if exit_code.is_none() => Err(refused(on_node(Message::from_line(&failure)))),
                None => Ok(v1::RunResponse { exit_code, has_stderr, ..response(String::new()) }),
            };
        }
    }
}

/// Does not wait. A broken stream counts as a request to stop, but one that the caller has closed does not.
fn asks_to_stop(requests: &mut Streaming<v1::RunRequest>) -> bool {
    match requests.message().now_or_never() {
        Some(Ok(Some(request))) => request.stop,
        Some(Err(_)) => true,
        Some(Ok(None)) | None => false,
    }
}

/// Sends `stop` instead if this daemon is stopping.
pub(super) async fn poll_host(
    user: &ConsoleUser,
    poll: AppQuery,
    stop: AppQuery,
) -> Result<RunAnswer, Status> {
    let answer = tokio::select! {
        answer = ask(user, poll) => answer,
        () = user.context.stopping() => {
            let _or_later = timeout(TIMEOUT, ask(user, stop)).await;
            return Err(unavailable("this daemon is stopping, and so is the command"));
        }
    };
    answer.map_err(|error| {
        let lost = message!(
            "lost contact with the command, so its result is unknown";
            hint: "if it is still running, its host stops it within a minute"
        );
        unavailable(error.context(user.name_of(user.nodes[0])).context(lost))
    })
}

pub(super) async fn ask(user: &ConsoleUser, question: AppQuery) -> Result<RunAnswer, Message> {
    let member = user.context.member().map_err(|status| Message::from_line(status.message()))?;
    let answer = Box::pin(member.queries.ask(user.nodes[0], &user.app, question)).await;
    answer.map_err(|error| Message::of(&error))?.run.ok_or_else(|| "incomplete response".into())
}

//! Relays the three streams of `relupctl run --raw`. Neither side can get far ahead of the other.

use super::one_off::{TIMEOUT, ask, expect_command, poll_host};
use super::session::{ConsoleUser, Scope, SessionKind};
use crate::api::caller::Peer;
use crate::api::context::{Answers, ApiContext};
use crate::api::error::{refused, unavailable};
use crate::api::streaming;
use crate::cluster::new_command_id;
use crate::query::AppQuery;
use relupd_core::Message;
use relupd_proto::api::v1;
use relupd_proto::peer::v1::{RawRunQuestion, RunAnswer};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// No more input is read from the caller while this many bytes wait for the command.
const MAX_WAITING: usize = 512 << 10;

/// A poll without input waits for output, which would hold up input that is about to arrive.
const INPUT_DELAY: Duration = Duration::from_millis(5);

/// The host stops a command that is not polled, so the polls continue at this interval while the caller does not read.
const PAUSED_INTERVAL: Duration = Duration::from_secs(1);

type Responses = mpsc::Sender<Result<v1::RunRawResponse, Status>>;

pub(super) async fn start(
    context: ApiContext,
    scope: Scope,
    peer: Peer,
    mut requests: Streaming<v1::RunRawRequest>,
) -> Result<Answers<v1::RunRawResponse>, Status> {
    let first = timeout(TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?.unwrap_or_default();
    expect_command(scope, &first.command)?;
    let user = ConsoleUser::admit(context, scope, peer, &first.app, Some(&first.node)).await?;
    let (responses, answers) = mpsc::channel(1);
    streaming::spawn(responses.clone(), async move {
        let relayed = Box::pin(relay(&user, first, requests, &responses));
        let last = user.run_session(SessionKind::Run, relayed).await;
        let _or_gone = responses.send(last).await;
    });
    Ok(answers.into())
}

/// Returns the last response, which has the exit code.
async fn relay(
    user: &ConsoleUser,
    first: v1::RunRawRequest,
    mut requests: Streaming<v1::RunRawRequest>,
    responses: &Responses,
) -> Result<v1::RunRawResponse, Status> {
    let node_name = user.name_of(user.nodes[0]);
    user.check_again()?;
    if responses.is_closed() {
        return Err(refused("the command was cancelled before it started"));
    }
    let empty = RawRunQuestion { id: new_command_id().to_string(), ..RawRunQuestion::default() };
    let started =
        ask(user, AppQuery::RawRun(RawRunQuestion { command: first.command, ..empty.clone() })).await;
    let version = started.map_err(|error| unavailable(error.context(node_name.as_str())))?.version;
    let started = v1::RunRawResponse { node_name: node_name.clone(), version, ..Default::default() };
    let _or_gone = responses.send(Ok(started)).await;

    let stop = RawRunQuestion { stop: true, ..empty.clone() };
    let mut poll = RawRunQuestion { stdin: first.stdin, end_of_input: first.end_of_input, ..empty };
    let mut denied = None;
    loop {
        let room = timeout(PAUSED_INTERVAL, responses.reserve()).await;
        poll.paused = room.is_err();
        denied = denied.or_else(|| user.check_again().err());
        if poll.stop
            || denied.is_some()
            || responses.is_closed()
            || !read_input(&mut requests, &mut poll).await
        {
            poll = stop.clone();
        }
        let RunAnswer { stdout, stderr, taken, exit_code, failure, .. } =
            poll_host(user, AppQuery::RawRun(poll.clone()), AppQuery::RawRun(stop.clone())).await?;
        poll.stdin.drain(..poll.stdin.len().min(usize::try_from(taken).unwrap_or(usize::MAX)));
        let has_output = !stdout.is_empty() || !stderr.is_empty();
        if has_output
            && denied.is_none()
            && let Ok(Ok(room)) = room
        {
            room.send(Ok(v1::RunRawResponse { stdout, stderr, ..Default::default() }));
        }
        if exit_code.is_some() || !failure.is_empty() {
            return match denied {
                Some(denied) => Err(denied),
                None if exit_code.is_none() => Err(refused(Message::from_line(&failure).context(node_name))),
                None => Ok(v1::RunRawResponse { exit_code, ..Default::default() }),
            };
        }
    }
}

/// Adds the input that has arrived. Returns false if the stream has ended before the input did.
async fn read_input(requests: &mut Streaming<v1::RunRawRequest>, poll: &mut RawRunQuestion) -> bool {
    let reading = async {
        while !poll.end_of_input && poll.stdin.len() < MAX_WAITING {
            let Ok(Some(request)) = requests.message().await else { return false };
            poll.stdin.extend(request.stdin);
            poll.end_of_input = request.end_of_input;
        }
        true
    };
    timeout(INPUT_DELAY, reading).await.unwrap_or(true)
}

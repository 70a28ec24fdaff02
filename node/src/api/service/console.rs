//! Relays a console or an expression between the caller and the VM's host. Input and output are never logged.

use super::one_off;
use super::session::{ConsoleUser, Scope, SessionKind};
use crate::api::context::{Answers, ApiContext, Rpc, peer};
use crate::api::error::{internal, invalid, refused, unavailable};
use crate::api::streaming;
use crate::query::{AT_ONCE, AppQuery};
use futures::{StreamExt as _, stream};
use relupd_core::ids::NodeId;
use relupd_core::words::whole_seconds;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_proto::api::v1::console_request::Action;
use relupd_proto::peer::v1::console_question::Step;
use relupd_proto::peer::v1::{ConsoleAnswer, ConsoleQuestion, Nothing};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// The limit on an expression's output, summed over all nodes.
const MAX_OUTPUT: usize = 16 << 20;

const EVALUATION_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_IDLE: Duration = Duration::from_secs(12 * 3600);

/// Applies to the first request and to closing.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The delay between chunks of output, which caps throughput at 6 MB per second.
const PACE: Duration = Duration::from_millis(10);

type Screen = mpsc::Sender<Result<v1::ConsoleResponse, Status>>;

pub(super) struct ConsoleApi(pub(super) ApiContext, pub(super) Scope);

impl v1::console_service_server::ConsoleService for ConsoleApi {
    type ConsoleStream = Answers<v1::ConsoleResponse>;
    type RunStream = Answers<v1::RunResponse>;

    async fn run(&self, request: Request<Streaming<v1::RunRequest>>) -> Rpc<Self::RunStream> {
        let (peer, requests) = (peer(&request)?, request.into_inner());
        Box::pin(one_off::start(self.0.clone(), self.1, peer, requests)).await.map(Response::new)
    }

    type RunRawStream = Answers<v1::RunRawResponse>;

    async fn run_raw(&self, request: Request<Streaming<v1::RunRawRequest>>) -> Rpc<Self::RunRawStream> {
        let peer = peer(&request)?;
        Box::pin(super::raw_run::start(self.0.clone(), self.1, peer, request.into_inner()))
            .await
            .map(Response::new)
    }

    async fn console(&self, request: Request<Streaming<v1::ConsoleRequest>>) -> Rpc<Self::ConsoleStream> {
        let (peer, mut keys) = (peer(&request)?, request.into_inner());
        let first = timeout(TIMEOUT, keys.message()).await.unwrap_or(Ok(None))?;
        let Some(Action::Open(open)) = first.and_then(|first| first.action) else {
            return Err(invalid("the first request must open the console"));
        };
        let idle = open
            .idle
            .and_then(|idle| Duration::try_from(idle).ok())
            .filter(|idle| !idle.is_zero() && *idle <= MAX_IDLE);
        let idle = idle.ok_or_else(|| invalid("idle: must be greater than zero and at most 12 hours"))?;
        let user = ConsoleUser::admit(self.0.clone(), self.1, peer, &open.app, Some(&open.node)).await?;
        let (screen, answers) = mpsc::channel(1);
        streaming::spawn(screen.clone(), async move {
            if let Err(error) = user
                .run_session(SessionKind::Console, Box::pin(relay(&user, open, idle, keys, &screen)))
                .await
            {
                let _or_gone = screen.send(Err(error)).await;
            }
        });
        Ok(Response::new(answers.into()))
    }

    async fn evaluate(&self, request: Request<v1::EvaluateRequest>) -> Rpc<v1::EvaluateResponse> {
        let (peer, asked) = (peer(&request)?, request.into_inner());
        let node = (!asked.all).then_some(asked.node.as_str());
        let user = ConsoleUser::admit(self.0.clone(), self.1, peer, &asked.app, node).await?;
        let left = CancellationToken::new();
        let _on_leaving = left.clone().drop_guard();
        let response = tokio::spawn(async move {
            user.run_session(SessionKind::Rpc, async { Ok(evaluate_on_each(&user, &asked, &left).await) })
                .await
        });
        response.await.map_err(|error| internal(error.to_string()))?.map(Response::new)
    }
}

async fn evaluate_on_each(
    user: &ConsoleUser,
    asked: &v1::EvaluateRequest,
    left: &CancellationToken,
) -> v1::EvaluateResponse {
    let limit = asked.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(EVALUATION_TIMEOUT);
    let evaluate = |node| async move {
        let evaluated = async {
            let shell = RemoteShell::open(user, node, Step::Evaluate(asked.clone())).await?;
            let mut answer =
                v1::Evaluation { node_name: user.name_of(node), failed: true, ..Default::default() };
            let collected = left.run_until_cancelled(timeout(limit, shell.collect(&mut answer))).await;
            if answer.failed {
                shell.close().await;
            }
            match collected {
                Some(Ok(collected)) => collected?,
                _ => {
                    answer.value =
                        message!("timed out after {}", whole_seconds(limit); hint: "increase --timeout")
                            .line()
                }
            }
            Ok(answer)
        };
        evaluated.await.map_err(|error: Status| v1::Unanswered {
            node_name: user.name_of(node),
            reason: error.message().to_owned(),
        })
    };
    let nodes = user.nodes.clone().into_iter().take_while(|_| !left.is_cancelled());
    let (mut answers, mut response) = (
        stream::iter(nodes).map(evaluate).buffer_unordered(AT_ONCE).boxed(),
        v1::EvaluateResponse::default(),
    );
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => response.answers.push(answer),
            Err(unanswered) => response.unanswered.push(unanswered),
        }
    }
    response.answers.sort_by(|one, other| one.node_name.cmp(&other.node_name));
    response
}

async fn relay(
    user: &ConsoleUser,
    open: v1::OpenConsole,
    idle: Duration,
    keys: Streaming<v1::ConsoleRequest>,
    screen: &Screen,
) -> Result<(), Status> {
    let (node, open) = (user.nodes[0], v1::ConsoleRequest { action: Some(Action::Open(open)) });
    let shell = RemoteShell::open(user, node, Step::Request(open)).await?;
    show(screen, Some(v1::ConsoleResponse { node_name: user.name_of(node), ..Default::default() })).await;
    let ended = tokio::select! {
        ended = shell.input(keys, screen) => ended,
        ended = shell.output(screen) => ended,
        why = shell.idle_for(idle) => Err(why),
        () = screen.closed() => Ok(()),
    };
    shell.close().await;
    ended
}

/// Blocks on a slow reader, which applies backpressure to the shell.
async fn show(screen: &Screen, response: Option<v1::ConsoleResponse>) {
    if let Some(response) = response {
        let _or_gone = screen.send(Ok(response)).await;
    }
}

/// A shell or an evaluation in the VM on some node.
struct RemoteShell<'a> {
    user: &'a ConsoleUser,
    node: NodeId,
    handle: Vec<u8>,
    is_at_prompt: watch::Sender<bool>,
}

impl<'a> RemoteShell<'a> {
    async fn open(user: &'a ConsoleUser, node: NodeId, step: Step) -> Result<Self, Status> {
        user.check_again()?;
        let shell = Self { user, node, handle: Vec::new(), is_at_prompt: watch::Sender::new(false) };
        Ok(Self { handle: shell.ask(step).await?.handle, ..shell })
    }

    /// If this fails, the shell still exits once it is not being polled.
    async fn close(&self) {
        let _closed = timeout(TIMEOUT, self.ask(Step::Close(Nothing {}))).await;
    }

    async fn collect(&self, answer: &mut v1::Evaluation) -> Result<(), Status> {
        while answer.output.len() <= MAX_OUTPUT / self.user.nodes.len() {
            let ConsoleAnswer { response, end, failed, .. } = self.poll().await?;
            answer.output += &response.unwrap_or_default().text;
            if let Some(value) = end {
                (answer.value, answer.failed) = (value, failed);
                return Ok(());
            }
            sleep(PACE).await;
        }
        answer.value = "aborted: the output limit was exceeded".into();
        Ok(())
    }

    async fn input(&self, mut keys: Streaming<v1::ConsoleRequest>, screen: &Screen) -> Result<(), Status> {
        while let Some(request) = keys.message().await? {
            match request.action {
                Some(Action::Open(_)) => return Err(invalid("the console is already open")),
                Some(Action::Input(_)) => self.is_at_prompt.send_modify(|is| *is = false),
                _ => {}
            }
            self.user.check_again()?;
            show(screen, self.ask(Step::Request(request)).await?.response).await;
        }
        Ok(())
    }

    async fn output(&self, screen: &Screen) -> Result<(), Status> {
        loop {
            let ConsoleAnswer { response, end, failed, .. } = self.poll().await?;
            let has_printed = response.as_ref().is_some_and(|response| !response.text.is_empty());
            if response.as_ref().is_some_and(|response| response.prompt.is_some()) {
                self.is_at_prompt.send_replace(true);
            }
            show(screen, response).await;
            match end {
                Some(why) if failed => return Err(refused(format!("the shell exited: {why}"))),
                Some(_) => return Ok(()),
                None if has_printed => sleep(PACE).await,
                None => {}
            }
        }
    }

    /// Only time spent at the prompt counts as idle.
    async fn idle_for(&self, limit: Duration) -> Status {
        let mut is_at_prompt = self.is_at_prompt.subscribe();
        while timeout(limit, is_at_prompt.changed()).await.is_ok() || !*is_at_prompt.borrow() {}
        refused(message!(
            "console closed after {} without input", whole_seconds(limit); hint: "increase --idle"
        ))
    }

    async fn poll(&self) -> Result<ConsoleAnswer, Status> {
        tokio::select! {
            answer = self.ask(Step::Poll(Nothing {})) => self.user.check_again().and(answer),
            () = self.user.context.stopping() => Err(unavailable("the shell was closed: this daemon is stopping")),
        }
    }

    async fn ask(&self, step: Step) -> Result<ConsoleAnswer, Status> {
        let question = AppQuery::Console(ConsoleQuestion { handle: self.handle.clone(), step: Some(step) });
        let queries = self.user.context.member()?.queries.clone();
        let answer = Box::pin(queries.ask(self.node, &self.user.app, question)).await;
        Ok(answer.map_err(|error| unavailable(Message::of(&error)))?.console.unwrap_or_default())
    }
}

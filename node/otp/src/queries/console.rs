//! The daemon's end of `vm/relupd_console.erl`. All console input and output passes through here, so nothing is logged.
//!
//! The VM implements only the I/O protocol and relupctl edits the lines, because OTP's terminal driver changes with
//! almost every release. Output is polled so that it cannot flood the link, which also carries health checks.

use crate::queries::app_vm::AppVm;
use crate::vm::answers::{as_text, tagged};
use relupd_core::driver::DriverError;
use relupd_proto::api::v1;
use relupd_proto::api::v1::console_request::Action;
use relupd_proto::peer::v1::ConsoleAnswer;
use relupd_proto::peer::v1::console_question::Step;
use relupd_release::terms::Term;
use std::time::Duration;

const POLL_MS: i128 = 1000;
const TIMEOUT: Duration = Duration::from_secs(20);

impl AppVm {
    pub async fn console(&self, handle: Vec<u8>, step: Step) -> Result<ConsoleAnswer, DriverError> {
        let with = |tag, value| Term::Tuple(vec![Term::atom(tag), value]);
        let (to, request) =
            (Term::Binary(handle), |to, what| Term::Tuple(vec![Term::atom("console"), to, what]));
        let open = |is_erlang, work| {
            request(
                Term::atom("open"),
                Term::Tuple(vec![Term::atom(if is_erlang { "erlang" } else { "auto" }), work]),
            )
        };
        let request = match step {
            Step::Evaluate(asked) => {
                open(asked.erlang, with("evaluate", Term::Binary(asked.expression.into())))
            }
            Step::Poll(_) => request(to, with("poll", Term::Integer(POLL_MS))),
            Step::Close(_) => request(to, Term::atom("close")),
            Step::Request(v1::ConsoleRequest { action }) => match action {
                Some(Action::Open(asked)) => open(asked.erlang, Term::atom("shell")),
                Some(Action::Input(text)) => request(to, with("input", Term::Binary(text.into()))),
                Some(Action::Columns(columns)) => request(to, with("columns", Term::Integer(columns.into()))),
                Some(Action::Interrupt(_)) => request(to, Term::atom("interrupt")),
                Some(Action::Complete(line)) => request(to, with("complete", Term::Binary(line.into()))),
                None => return Ok(ConsoleAnswer::default()),
            },
        };
        self.ask(request, TIMEOUT, console_answer).await
    }
}

/// Parses a handle, a completion, a poll result, or `ok`.
fn console_answer(term: &Term) -> Option<ConsoleAnswer> {
    let mut answer = ConsoleAnswer::default();
    if let Term::Binary(handle) = term {
        answer.handle.clone_from(handle);
    } else if let Some([added, choices]) = term.as_tuple() {
        let choices = choices.as_list()?.iter().filter_map(as_text).collect();
        answer.response.get_or_insert_default().completion =
            Some(v1::Completion { added: as_text(added)?, choices });
    } else if let Some(result) = term.get("result") {
        let (text, prompt) = (as_text(term.get("text")?)?, term.get("prompt")?);
        let prompt = as_text(prompt);
        answer.response = (prompt.is_some() || !text.is_empty()).then(|| v1::ConsoleResponse {
            text,
            prompt,
            ..Default::default()
        });
        answer.failed = tagged(result, "error").is_some();
        answer.end = tagged(result, "ok").or_else(|| tagged(result, "error")).and_then(as_text);
    }
    Some(answer)
}

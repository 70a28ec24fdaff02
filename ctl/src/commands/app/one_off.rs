//! `relupctl app run`.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::error::exit::{Exit, ServerError};
use crate::output::{OutputFormat, human, with_colours};
use crate::scope::Scope;
use relupd_core::{Message, bail, ensure, message};
use relupd_proto::api::v1;
use std::error::Error as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::pin::pin;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Name of the app, unless it is this project's; then `eval EXPRESSION`, or the path of a program in the release
    /// and its arguments. Put `--` before a command that has options
    #[arg(required = true, value_name = "COMMAND")]
    words: Vec<String>,
    /// Name or ID of the node [default: the connected node if it has the app, otherwise the first that does]
    #[arg(long)]
    node: Option<String>,
    /// Pass stdin, stdout and stderr unchanged, as ssh does; secrets are not masked
    #[arg(long)]
    raw: bool,
}

/// Splits the words into the app and the command. The name of an app is never a path.
fn split(mut words: Vec<String>, own: Option<String>) -> Result<(String, Vec<String>), Message> {
    let is_command =
        |words: &[String]| words.first().is_some_and(|word| word == "eval" || word.contains('/'));
    let mut before_command = words.iter().take(2).take_while(|word| *word != "eval" && !word.contains('/'));
    let is_mix_task =
        before_command.any(|word| word == "mix") && !is_command(words.get(1..).unwrap_or_default());
    ensure!(
        !is_mix_task,
        "a release has no mix, so it cannot run a mix task";
        hint: "call a function of the app instead, as in `relupctl run eval 'MyApp.Release.migrate()'`"
    );
    let app = if words.is_empty() || is_command(&words) { own } else { Some(words.remove(0)) };
    ensure!(
        is_command(&words) && words != ["eval"],
        "no command to run";
        hint: "write `eval EXPRESSION`, or the path of a program, such as bin/migrate in the release or /bin/ls"
    );
    let app = app.ok_or_else(
        || message!("no app given"; hint: "outside a project, name it first: `relupctl run APP COMMAND`"),
    )?;
    Ok((app, words))
}

/// relupctl takes its own options wherever they are, but one that follows a program may have been meant for it.
fn refuse_ambiguous_options(command: &[String], typed: impl Iterator<Item = String>) -> Result<(), Message> {
    let Some(program) = command.first().filter(|program| *program != "eval") else { return Ok(()) };
    let mut after = typed.take_while(|word| word != "--").skip_while(|word| word != program);
    after.find(|word| word.len() > 1 && word.starts_with('-')).map_or(Ok(()), |option| {
        Err(message!(
            "{option} may be an option of relupctl or of {program}";
            hint: "put relupctl's options first, then `--`, then the program with its own"
        ))
    })
}

pub(super) async fn run(arguments: Arguments, session: &Session, scope: &Scope) -> anyhow::Result<Exit> {
    let (app, command) = split(arguments.words, scope.own_app())?;
    scope.expect_app(&app)?;
    refuse_ambiguous_options(&command, std::env::args_os().map(|word| word.to_string_lossy().into_owned()))?;
    let node = arguments.node.unwrap_or_default();
    if arguments.raw {
        ensure!(session.format != OutputFormat::Json, "--raw cannot print JSON"; hint: "use --output table, or drop --raw");
        return super::raw_run::run(v1::RunRawRequest { app, node, command, ..Default::default() }, session)
            .await;
    }
    run_as_text(v1::RunRequest { app, node, command, stop: false }, session).await
}

async fn run_as_text(first: v1::RunRequest, session: &Session) -> anyhow::Result<Exit> {
    let app = first.app.clone();
    let (requests, sent) = mpsc::unbounded_channel();
    // Send errors are ignored: the response stream reports why the command ended.
    let send = |request: v1::RunRequest| drop(requests.send(request));
    send(first);
    let mut responses = answer(session.consoles().run(UnboundedReceiverStream::new(sent)).await)?;
    let (mut interrupted, mut terminated) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut timed_out = pin!(tokio::time::sleep(session.timeout.unwrap_or_default()));
    let mut has_started = false;
    let mut warned = Vec::new();
    let mut stopping = None::<Message>;
    let mut is_damaged = false;
    loop {
        let why = tokio::select! {
            _ = interrupted.recv() => message!("interrupted"),
            _ = terminated.recv() => message!("terminated"),
            () = &mut timed_out, if session.timeout.is_some() && stopping.is_none() => {
                message!("timed out after {}", human::span(session.timeout.unwrap_or_default()); hint: "raise --timeout")
            }
            response = responses.message() => {
                // The daemon's own errors say what became of the command.
                let is_lost = has_started && response.as_ref().is_err_and(|status| status.source().is_some());
                let response = match (response.map_err(ServerError::from), &stopping) {
                    _ if is_lost => bail!(
                        "lost the connection to the command, so its result is unknown";
                        hint: "its host stops it within a minute; a pager can cause this, so write long output to a file"
                    ),
                    (Err(error), Some(why)) => return Err(Message::of(&error).context(why.clone()).into()),
                    (response, _) => response?.context("the daemon did not report the command's result")?,
                };
                if !std::mem::replace(&mut has_started, true) && io::stderr().is_terminal() {
                    session.format.note(format!("running in {app} {} on {}", response.version, response.node_name));
                }
                for loss in losses(&response, session.format) {
                    if !warned.contains(&loss) {
                        warned.push(loss);
                        session.format.note(message!("warning: {loss}"; hint: "to pass the streams unchanged, add --raw"));
                    }
                }
                // An error of the kind `BrokenPipe` would make relupctl exit with 0.
                show(&response, session.format)
                    .map_err(|error| message!("cannot print the output, so the command is being stopped: {error}"))?;
                is_damaged |= is_damaged_in_file(&response);
                match response.exit_code {
                    Some(0) if is_damaged => bail!(
                        "the command succeeded, but its output is not UTF-8, and was changed";
                        hint: "to get it unchanged, add --raw"
                    ),
                    Some(code) => return Ok(Exit::Command(u8::try_from(code).unwrap_or(u8::MAX))),
                    None => continue,
                }
            }
        };
        if stopping.replace(why).is_some() {
            bail!("stopped waiting for the command"; hint: "its host stops it within a minute");
        }
        session.format.note("stopping the command; press Ctrl-C to stop waiting for it");
        send(v1::RunRequest { stop: true, ..Default::default() });
    }
}

/// Whether bytes of the output were replaced on their way to a file or a pipe, where nobody would notice.
fn is_damaged_in_file(response: &v1::RunResponse) -> bool {
    response.altered && response.text.contains(char::REPLACEMENT_CHARACTER) && !io::stdout().is_terminal()
}

/// What the user loses without --raw. Nothing is read from stdin, which may be the rest of a script.
fn losses(response: &v1::RunResponse, format: OutputFormat) -> Vec<&'static str> {
    let mut losses = Vec::new();
    if !io::stdin().is_terminal() && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|waiting| waiting > 0)
    {
        losses.push("the command does not get the piped input");
    }
    if response.altered {
        losses.push("the output was changed, because it contains a secret or is not UTF-8");
    }
    if format == OutputFormat::Json {
        return losses;
    }
    if io::stdout().is_terminal() && with_colours(&response.text) != response.text {
        losses.push("control characters in the output were escaped");
    }
    if !io::stdout().is_terminal() && response.has_stderr {
        losses.push("the command's stderr was mixed into stdout");
    }
    losses
}

/// Control characters are escaped only for a terminal.
fn show(response: &v1::RunResponse, format: OutputFormat) -> anyhow::Result<()> {
    if format == OutputFormat::Json {
        return format.print_next(response, |_| String::new());
    }
    let mut stdout = io::stdout().lock();
    let text = if stdout.is_terminal() { with_colours(&response.text) } else { response.text.clone() };
    stdout.write_all(text.as_bytes())?;
    Ok(stdout.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, own: Option<&str>) -> Result<String, String> {
        let parsed = split(line.split(' ').map(str::to_owned).collect(), own.map(str::to_owned));
        parsed.map(|(app, command)| format!("{app}: {}", command.join(" "))).map_err(|error| error.text)
    }

    #[test]
    fn an_option_after_a_program_needs_two_dashes() {
        let is_accepted = |program: &str, typed: &str| {
            refuse_ambiguous_options(&[program.to_owned()], typed.split(' ').map(str::to_owned)).is_ok()
        };
        assert!(!is_accepted("bin/seed", "relupctl run bin/seed all --env staging"));
        assert!(is_accepted("bin/seed", "relupctl run --env staging -- bin/seed -v"));
        assert!(is_accepted("bin/seed", "relupctl run --local bin/seed -- -v"));
        assert!(is_accepted("eval", "relupctl run eval seed() --local"));
    }

    #[test]
    fn the_app_is_the_first_word_or_the_projects() {
        assert_eq!(parse("eval seed()", Some("shop")).unwrap(), "shop: eval seed()");
        assert_eq!(parse("bin/migrate up", Some("shop")).unwrap(), "shop: bin/migrate up");
        assert_eq!(parse("blog eval seed()", Some("shop")).unwrap(), "blog: eval seed()");
        assert_eq!(parse("blog ./migrate", None).unwrap(), "blog: ./migrate");
        assert_eq!(parse("eval seed()", None).unwrap_err(), "no app given");
        for line in ["shop", "migrate", "shop migrate", "eval"] {
            assert_eq!(parse(line, Some("shop")).unwrap_err(), "no command to run", "{line}");
        }
        for line in ["mix ecto.migrate", "shop mix run priv/seeds.exs", "mix run priv/seeds.exs"] {
            assert!(parse(line, Some("shop")).unwrap_err().starts_with("a release has no mix"), "{line}");
        }
    }
}

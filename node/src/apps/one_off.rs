//! Starts and polls one-off commands on this host: those of operators, and `https.dns_command`. The daemon stores nothing about them.

use super::context::HostContext;
use crate::agent::AgentContext as _;
use relupd_core::ids::{AppName, CommandId, ReleaseName};
use relupd_core::state::app::App;
use relupd_core::{AnyError, bail, causes, message};
use relupd_host::launcher::one_off::{CommandOutput, Mode};
use relupd_host::redact::Redactor;
use relupd_host::settings::start::Environment;
use relupd_otp::configuration::start_files::task_command;
use relupd_proto::peer::v1::{DnsCommandQuestion, RawRunQuestion, RunAnswer, RunQuestion};
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;

/// Commands of a start script that act on the running VM or start a second one. They would also leave epmd running.
const NOT_ONE_OFF: &str = "console console_clean daemon daemon_iex downgrade foreground install pid reboot remote \
    remote_console restart rpc start start_iex stop upgrade";

pub(super) async fn answer(
    host: &HostContext,
    app: &AppName,
    RunQuestion { id, command, from, stop }: RunQuestion,
) -> Result<RunAnswer, AnyError> {
    let id = id.parse::<CommandId>().map_err(|error| causes(&error))?;
    if !command.is_empty() {
        return start(host, app, id, Program::Typed(command), Mode::Text).await;
    }
    host.open.commands.poll(id, monotonic());
    let tasks = host.job_host(app)?;
    let CommandOutput { text, next, end, is_altered, has_stderr } =
        tasks.poll_command(id, from, stop).await?;
    let mut answer = RunAnswer { text, next, altered: is_altered, has_stderr, ..RunAnswer::default() };
    if let Some(end) = end {
        host.open.commands.end(id);
        end.add_to(&mut answer);
    }
    Ok(answer)
}

pub(super) async fn answer_raw(
    host: &HostContext,
    app: &AppName,
    question: RawRunQuestion,
) -> Result<RunAnswer, AnyError> {
    let id = question.id.parse::<CommandId>().map_err(|error| causes(&error))?;
    if !question.command.is_empty() {
        return start(host, app, id, Program::Typed(question.command), Mode::Raw).await;
    }
    host.open.commands.poll(id, monotonic());
    let tasks = host.job_host(app)?;
    let answer = tasks.poll_raw_command(id, &question).await?;
    if answer.exit_code.is_some() || !answer.failure.is_empty() {
        host.open.commands.end(id);
    }
    Ok(answer)
}

/// The program and its secrets come from this host's copy of the spec, so a question cannot choose what gets them.
pub(super) async fn start_dns_command(
    host: &HostContext,
    app: &AppName,
    DnsCommandQuestion { id, arguments }: DnsCommandQuestion,
) -> Result<RunAnswer, AnyError> {
    let id = id.parse::<CommandId>().map_err(|error| causes(&error))?;
    let node = host.node_settings();
    node.cluster.read_barrier().await.map_err(|error| causes(&error))?;
    let state = node.cluster.state();
    let known = state.app(app)?;
    let acme =
        known.proxy().and_then(|proxy| proxy.https.as_ref()).filter(|acme| !acme.dns_command.is_empty());
    let acme = acme.ok_or("the spec has no `dns_command`")?;
    let secrets = node.secrets.open_newest(known, &acme.dns_secrets)?;
    Redactor::of(app.as_str()).add_secrets(secrets.clone());
    let command = [acme.dns_command.clone(), arguments].concat();
    start(host, app, id, Program::Dns { command, secrets }, Mode::Text).await
}

enum Program {
    /// As an operator has typed it.
    Typed(Vec<String>),
    /// It gets these secrets in addition to the app's.
    Dns { command: Vec<String>, secrets: Environment },
}

/// Uses the permanent revision, because a rollout may still take a newer one back.
async fn start(
    host: &HostContext,
    app: &AppName,
    id: CommandId,
    program: Program,
    mode: Mode,
) -> Result<RunAnswer, AnyError> {
    let state = host.node_settings().cluster.state();
    let known = state.app(app)?;
    let revision = known.instances.get(&host.node()).and_then(|instance| instance.settled.as_ref());
    let revision = revision.ok_or_else(|| {
        message!("app {app} is not installed on this node"; hint: "deploy it first, or choose another with --node")
    })?;
    let (command, secrets) = match program {
        Program::Typed(command) => {
            let command = in_release(&revision.name, command)?;
            refuse_shared_data(host, known).await?;
            (command, Environment::new())
        }
        Program::Dns { command, secrets } => (command, secrets),
    };
    host.open.commands.begin(id, app.clone(), revision.version.clone(), monotonic());
    let spec = known.spec_with(revision.settings);
    let mut settings = host.node_settings().start_settings(&spec, revision.settings)?;
    settings.secrets.extend(secrets);
    let (tasks, _) = host.tasks(&spec)?;
    let command = task_command(&tasks, &revision.version, &command).await?;
    tasks.begin_command(id, command, settings, mode).await?;
    Ok(RunAnswer { version: revision.version.to_string(), ..RunAnswer::default() })
}

/// A command runs in a second VM, and never stops the app. It may have the data to itself if the app is stopped.
pub(super) async fn refuse_shared_data(host: &HostContext, app: &App) -> Result<(), AnyError> {
    let (name, Some(vm)) = (app.name(), host.app_vm(app.name())) else { return Ok(()) };
    let reported = app.instances.get(&host.node()).and_then(|own| own.data.as_ref()).filter(|_| app.running);
    let reported = reported.and_then(|data| data.files.iter().find(|file| file.kind.is_unlocked()).cloned());
    // A command has to work beside a VM that is hung.
    let found = vm.unlocked_file().await.ok_or_debug("cannot inspect the VM before a command").flatten();
    if let Some(file) = found.or(reported) {
        bail!(
            "the app uses {file}, and a second VM that opened it would lose data";
            hint: "run the code in the app's own VM, with `relupctl console {name}` or `relupctl app rpc {name} EXPRESSION`"
        );
    }
    Ok(())
}

/// The command as a task would spell it. `eval` is short for that command of the release's start script.
pub(super) fn in_release(release: &ReleaseName, mut command: Vec<String>) -> Result<Vec<String>, AnyError> {
    let program = command.first().cloned().unwrap_or_default();
    if program == "eval" {
        command.insert(0, format!("bin/{release}"));
    } else if !program.contains('/') {
        bail!("{program:?} is neither `eval` nor a path"; hint: "name a program in the release, such as bin/migrate");
    } else if let Some(action) =
        command.get(1).filter(|action| NOT_ONE_OFF.split(' ').any(|one| one == *action))
        && program.trim_start_matches("./") == format!("bin/{release}")
    {
        bail!(
            "`{program} {action}` is not a one-off command";
            hint: "use `relupctl app rpc APP EXPRESSION`, `relupctl console APP` or `relupctl restart APP`"
        );
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_eval_or_a_path() {
        let resolve = |line: &str| {
            let command = in_release(&"shop".parse().unwrap(), line.split(' ').map(str::to_owned).collect());
            command.ok().map(|words| words.join(" "))
        };
        assert_eq!(resolve("eval seed()").unwrap(), "bin/shop eval seed()");
        assert_eq!(resolve("bin/migrate eval").unwrap(), "bin/migrate eval");
        assert_eq!(resolve("start"), None);
        assert_eq!(resolve("bin/shop rpc seed()"), None);
    }
}

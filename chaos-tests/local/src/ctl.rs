//! Runs the real `relupctl`, as an operator or a script would, and reads the parts of its JSON output that
//! are used here.

pub use crate::calls::CommandOutput;

use crate::calls::{Call, Recorder};
use crate::wait::{self, Patience};
use anyhow::{Context as _, bail};
use relupd_sys::clock::monotonic;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// Longer than any command takes that does not watch.
const PATIENCE: Duration = Duration::from_secs(180);

/// Longer than one node takes on a busy machine.
const STEP_PATIENCE: Duration = Duration::from_secs(120);

/// Longer than a rollout takes, and shorter than [`PATIENCE`].
const ROLLOUT_PATIENCE: Duration = Duration::from_secs(150);

#[derive(Clone, Debug)]
pub struct Ctl {
    relupctl: PathBuf,
    socket: PathBuf,
    recorder: Recorder,
}

impl Ctl {
    #[must_use]
    pub fn new(relupctl: &Path, socket: &Path) -> Self {
        Self { relupctl: relupctl.to_owned(), socket: socket.to_owned(), recorder: Recorder::default() }
    }

    /// The same, with every call recorded.
    pub fn recorded(self, recorder: Recorder) -> Self {
        Self { recorder, ..self }
    }

    #[must_use]
    pub fn program(&self) -> &Path {
        &self.relupctl
    }

    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Not started yet.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.relupctl);
        command.args(arguments).env("RELUPCTL_SOCKET", &self.socket);
        // Ignores the contexts of the user who runs the tests.
        command.env_remove("RELUPCTL_CONTEXT").env_remove("RELUPCTL_IDENTITY");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Succeeds whatever the exit code is.
    pub async fn try_run(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let asked = monotonic();
        let ended = self.ended(arguments).await;
        self.recorder.record(|| Call {
            asked,
            answered: ended.is_ok().then(monotonic),
            at: self.socket.to_string_lossy().into_owned(),
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
            ended: ended.as_ref().ok().cloned(),
        });
        ended
    }

    async fn ended(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let run = Box::pin(self.command(arguments).output());
        let output = wait::within(PATIENCE, run)
            .await
            .with_context(|| format!("relupctl {} takes too long", arguments.join(" ")))?
            .with_context(|| format!("cannot run {}", self.relupctl.display()))?;
        Ok(CommandOutput {
            code: output.status.code().context("relupctl was killed")?,
            stdout: String::from_utf8_lossy_owned(output.stdout),
            stderr: String::from_utf8_lossy_owned(output.stderr),
        })
    }

    /// Adds an admin, and returns their identity directory.
    pub async fn add_admin(&self, name: &str, below: &Path) -> anyhow::Result<String> {
        let directory = below.join(name).to_string_lossy().into_owned();
        self.run(&["operator", "add", name, "--role", "admin", "--out", &directory]).await.map(|_| directory)
    }

    /// Fails unless the command exits with 0.
    pub async fn run(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let ended = self.try_run(arguments).await?;
        if ended.code != 0 {
            bail!("relupctl {} exits with {}: {}", arguments.join(" "), ended.code, ended.stderr.trim());
        }
        Ok(ended)
    }

    /// The same, with this text on stdin.
    pub async fn run_with_input(&self, arguments: &[&str], input: &str) -> anyhow::Result<CommandOutput> {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let mut stdin = child.stdin.take().context("it has no stdin")?;
        stdin.write_all(input.as_bytes()).await?;
        drop(stdin);
        let output = wait::within(PATIENCE, Box::pin(child.wait_with_output())).await;
        let output = output.with_context(|| format!("relupctl {} takes too long", arguments.join(" ")))??;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let ended = CommandOutput {
            code: output.status.code().context("relupctl was killed")?,
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        };
        if ended.code != 0 {
            bail!("relupctl {} exits with {}: {}", arguments.join(" "), ended.code, ended.stderr.trim());
        }
        Ok(ended)
    }

    /// Parses the JSON output of a command that must succeed.
    pub async fn json<T: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<T> {
        let ended = self.run(&[arguments, &["--output", "json"]].concat()).await?;
        serde_json::from_str(&ended.stdout)
            .with_context(|| format!("relupctl {} printed: {}", arguments.join(" "), ended.stdout))
    }

    /// Returns the error output of a command that must exit with 1.
    pub async fn expect_refusal(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let ended = self.try_run(arguments).await?;
        if ended.code != 1 {
            bail!("relupctl {} exits with {}: {}", arguments.join(" "), ended.code, ended.stdout.trim());
        }
        Ok(ended.stderr)
    }

    pub async fn token(&self) -> anyhow::Result<String> {
        let answer: Value = self.json(&["cluster", "token"]).await?;
        answer["token"].as_str().map(str::to_owned).context("the answer has no token")
    }

    pub async fn status(&self) -> anyhow::Result<StatusJson> {
        self.json(&["status"]).await
    }

    pub async fn plan(&self, app: &str, version: &str) -> anyhow::Result<PlanJson> {
        self.json(&["plan", app, version]).await
    }

    /// Plans the settings of the spec alone. The version stays.
    pub async fn plan_settings(&self, app: &str) -> anyhow::Result<PlanJson> {
        self.json(&["plan", app]).await
    }

    /// Returns the rollout's id. Like [`Self::roll_by`], it accepts the plan's risks.
    pub async fn start(&self, plan: &PlanJson) -> anyhow::Result<String> {
        self.start_despite_risks(&["rollout", "start", &plan.id]).await
    }

    /// Runs a command that starts a rollout, and returns its id. After a refusal for risks, it adds the flags that
    /// the refusal names, because scenes break and retry releases on purpose.
    async fn start_despite_risks(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let ended = self.try_run(&[arguments, &["--output", "json"]].concat()).await?;
        if ended.code == 0 {
            return Ok(serde_json::from_str::<RolloutJson>(&ended.stdout)?.summary.id);
        }
        let refusal: Value = serde_json::from_str(&ended.stderr).unwrap_or_default();
        let Some(risks) = refusal["error"]["risks"].as_array() else {
            bail!("relupctl {} exits with {}: {}", arguments.join(" "), ended.code, ended.stderr.trim());
        };
        let flags = BTreeSet::from_iter(risks.iter().filter_map(|risk| risk["flags"].as_str()));
        let flags = flags.into_iter().flat_map(|flags| flags.split(' '));
        let started: RolloutJson = self.json(&Vec::from_iter(arguments.iter().copied().chain(flags))).await?;
        Ok(started.summary.id)
    }

    pub async fn rollout(&self, id: &str) -> anyhow::Result<RolloutJson> {
        self.json(&["rollout", "show", id]).await
    }

    /// Plans and starts a rollout, and waits for its end, whatever it is.
    pub async fn roll(&self, app: &str, version: &str) -> anyhow::Result<RolloutJson> {
        let plan = self.plan(app, version).await?;
        self.carry_out(&plan).await
    }

    /// Starts a plan, and waits for the end of its rollout, whatever it is.
    pub async fn carry_out(&self, plan: &PlanJson) -> anyhow::Result<RolloutJson> {
        let id = self.start(plan).await?;
        self.watch_to_end(&id).await
    }

    /// Runs a command that starts its own plan, such as `rollback`, and waits for the end of the rollout.
    pub async fn roll_by(&self, arguments: &[&str]) -> anyhow::Result<RolloutJson> {
        // `app adopt`, `rollout start` and the relupctl of 0.6.0 lack the flag, and do not watch anyway.
        let help = self.command(&[arguments, &["--help"]].concat()).output().await?;
        let detach = String::from_utf8_lossy(&help.stdout).contains("--detach").then_some("--detach");
        let id = self.start_despite_risks(&[arguments, detach.as_slice()].concat()).await?;
        self.watch_to_end(&id).await
    }

    pub async fn wait_for_rollout(
        &self,
        id: &str,
        what: &str,
        condition: impl Fn(&RolloutJson) -> bool,
    ) -> anyhow::Result<RolloutJson> {
        wait::until(&format!("{what}, in rollout {id}"), STEP_PATIENCE, async || {
            let rollout = self.rollout(id).await?;
            Ok(condition(&rollout).then_some(rollout))
        })
        .await
    }

    /// Waits for the end of a rollout, whatever it is.
    pub async fn watch_to_end(&self, id: &str) -> anyhow::Result<RolloutJson> {
        let ended = self.watch(id).await?;
        let rollout = self.rollout(id).await?;
        // 1 means a refused rollout, and for an error.
        if ended.code == 5 || ended.code == 1 && rollout.summary.phase != "refused" {
            bail!("rollout {id} does not end:\n{}{}", ended.stdout, ended.stderr);
        }
        Ok(rollout)
    }

    /// Runs `rollout watch`, and gives it more time on a busy machine.
    pub async fn watch(&self, id: &str) -> anyhow::Result<CommandOutput> {
        let mut patience = Patience::new(ROLLOUT_PATIENCE);
        let timeout = format!("{}s", ROLLOUT_PATIENCE.as_secs());
        loop {
            let ended = self.try_run(&["rollout", "watch", id, "--timeout", &timeout]).await?;
            // 5 means that the watch has timed out.
            if ended.code != 5 || patience.is_over() {
                return Ok(ended);
            }
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct StatusJson {
    pub cluster: ClusterJson,
    pub quarantines: Vec<serde_json::Value>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct ClusterJson {
    /// Empty outside a cluster.
    pub cluster_id: String,
    /// Empty if none is known.
    pub leader: String,
    pub term: u64,
    pub nodes: Vec<NodeJson>,
    /// Hints for people.
    pub notes: Vec<String>,
    /// Empty unless asked for with `--digest`.
    #[serde(default)]
    pub state_digest: String,
    /// The last command applied to that state.
    #[serde(default)]
    pub last_command: String,
}

impl StatusJson {
    pub fn leader(&self) -> anyhow::Result<&str> {
        let leader = self.cluster.nodes.iter().find(|node| node.id == self.cluster.leader);
        Ok(&leader.context("no leader is known")?.name)
    }

    pub fn instance(&self, node: &str, app: &str) -> anyhow::Result<&InstanceJson> {
        let node = self.cluster.nodes.iter().find(|found| found.name == node).context("no such node")?;
        node.instances.iter().find(|instance| instance.app == app).context("no such instance")
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct NodeJson {
    pub id: String,
    pub name: String,
    pub address: String,
    pub daemon_version: String,
    /// `voter` or `learner`.
    pub raft_role: String,
    /// `alive`, `dead` or `unknown`.
    pub liveness: String,
    pub instances: Vec<InstanceJson>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct InstanceJson {
    pub app: String,
    /// Version of the last rollout that the node completed. Unknown to relupd 0.1.0.
    #[serde(default)]
    pub settled: String,
    /// Version that the host boots.
    pub permanent: String,
    pub running: String,
    /// `healthy`, `failed` or `unknown`.
    pub health: String,
    /// Such as `booting` or `hung`. Unknown before relupd 0.5.0.
    #[serde(default)]
    pub state: String,
    /// `clean`, or what the node's agent found.
    pub condition: String,
    /// Names of settings that have changed on the host since the app was started. Unknown to relupd 0.1.0.
    #[serde(default)]
    pub differs: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct PlanJson {
    pub id: String,
    /// In the order of execution.
    pub steps: Vec<StepJson>,
}

impl PlanJson {
    #[must_use]
    pub fn order(&self) -> Vec<&str> {
        self.steps.iter().map(|step| step.node_name.as_str()).collect()
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct StepJson {
    pub node_name: String,
    /// `hot`, `restart` or `first`.
    pub method: String,
    pub because: String,
    /// Released versions do not print it.
    #[serde(default)]
    pub verdict: String,
    /// From the last preflight for the same step.
    pub checks: Vec<CheckJson>,
    /// The node's answer now. Only in the answer to `plan`.
    pub preflight: Option<PreflightJson>,
}

impl StepJson {
    /// The node's answer to one check, by the check's key.
    #[must_use]
    pub fn preflight_check(&self, key: &str) -> Option<&CheckJson> {
        self.preflight.as_ref()?.checks.iter().find(|check| check.name.split(' ').next() == Some(key))
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct PreflightJson {
    pub checks: Vec<CheckJson>,
    /// Why the node did not answer.
    pub no_answer: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct RolloutJson {
    pub summary: SummaryJson,
    /// Grows with every change.
    pub revision: u64,
    pub plan_id: String,
    /// In the order of the plan.
    pub nodes: Vec<ProgressJson>,
    /// Unknown to relupd 0.1.0.
    #[serde(default)]
    pub tasks: Vec<TaskJson>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct TaskJson {
    pub name: String,
    pub node_name: String,
    /// `running`, `done`, `failed` or `unknown`.
    pub state: String,
    pub reason: String,
    pub output: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct SummaryJson {
    pub id: String,
    pub app: String,
    pub version: String,
    pub phase: String,
    pub reason: String,
    /// Empty unless an operator has paused it.
    pub paused_by: String,
    /// Only if a gate has halted the rollout.
    pub finding: Option<FindingJson>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct FindingJson {
    pub gate: String,
    pub text: String,
}

impl SummaryJson {
    #[must_use]
    pub fn is_over(&self) -> bool {
        ["completed", "refused", "reverted", "held", "needs_operator"].contains(&self.phase.as_str())
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct ProgressJson {
    pub node_name: String,
    pub method: String,
    pub step: String,
    /// Whether the node has ever had an assignment.
    pub touched: bool,
    pub detail: String,
    pub checks: Vec<CheckJson>,
    /// Only for hot installations that were measured.
    pub measured: Option<MeasuredJson>,
    /// Processes that still run old code.
    pub old_code: Vec<String>,
    /// Released versions have no such key.
    #[serde(default)]
    pub warnings: Vec<FindingJson>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct CheckJson {
    pub name: String,
    /// `passed`, `not_hot`, `warning`, `failed` or `unknown`.
    pub result: String,
    pub reason: String,
    pub remedy: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct MeasuredJson {
    pub took_us: u64,
    pub suspended: u32,
    pub longest_suspend_us: u64,
    pub code_changes: u32,
}

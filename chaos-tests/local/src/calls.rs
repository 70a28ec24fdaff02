//! Records the calls of relupctl, for `history` to check.

use relupd_sys::clock::Monotonic;
use tokio::sync::mpsc;

#[derive(Clone, Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Clone, Debug)]
pub struct Call {
    /// Before anything was sent.
    pub asked: Monotonic,
    /// None if no answer came.
    pub answered: Option<Monotonic>,
    /// Socket of the daemon.
    pub at: String,
    pub arguments: Vec<String>,
    /// None if no answer came.
    pub ended: Option<CommandOutput>,
}

/// Records nothing by default.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Option<mpsc::UnboundedSender<Call>>);

impl Recorder {
    #[must_use]
    pub fn new() -> (Self, History) {
        let (sender, calls) = mpsc::unbounded_channel();
        (Self(Some(sender)), History { calls })
    }

    pub(crate) fn record(&self, call: impl FnOnce() -> Call) {
        if let Some(sender) = &self.0 {
            // A dropped history wants no more calls.
            let _gone = sender.send(call());
        }
    }
}

/// Calls, in the order in which they ended.
#[derive(Debug)]
pub struct History {
    calls: mpsc::UnboundedReceiver<Call>,
}

impl History {
    pub fn take(&mut self) -> Vec<Call> {
        std::iter::from_fn(|| self.calls.try_recv().ok()).collect()
    }
}

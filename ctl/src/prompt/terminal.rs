//! The console's terminal. The line editor blocks, so it runs on its own thread. History is never written to disk.

use crate::output::one_line;
use relupd_proto::api::v1;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcgetwinsize, tcsetattr,
};
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Context, EditMode, Editor, ExternalPrinter as _};
use std::io::{self, IsTerminal as _, Write as _, stdin, stdout};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const COMPLETION_TIMEOUT: Duration = Duration::from_secs(3);

/// Output chunks queued while a line is being edited. Further ones are dropped, so that a flood cannot block typing.
const MAX_QUEUED: usize = 64;

/// Resets colours and turns off bracketed paste.
const RESET: &str = "\x1b[0m\x1b[?2004l";

pub(crate) enum Typed {
    Line(String),
    /// With the line up to the cursor.
    Tab(String),
    Interrupt,
    End,
}

pub(crate) struct Terminal {
    prompts: Sender<String>,
    typed: UnboundedReceiver<rustyline::Result<Typed>>,
    completions: Sender<v1::Completion>,
    /// Prints above the line being edited.
    above: Option<SyncSender<String>>,
    /// `None` if the input is a pipe or a file.
    modes_before: Option<Termios>,
    is_editing: bool,
    is_mid_line: bool,
    /// True unless the user has exited the console.
    is_cut_off: bool,
    width: u32,
}

impl Terminal {
    pub(crate) fn open(is_vi: bool) -> anyhow::Result<Self> {
        let config = Config::builder()
            .auto_add_history(true)
            .completion_type(CompletionType::List)
            .edit_mode(if is_vi { EditMode::Vi } else { EditMode::Emacs });
        let mut editor = Editor::<RemoteCompleter, DefaultHistory>::with_config(config.build())?;
        let ((prompts, asked), (completions, answers), (keys, typed)) =
            (channel::<String>(), channel(), unbounded_channel());
        editor.set_helper(Some(RemoteCompleter { keys: keys.clone(), answers }));
        // This and `tcgetattr` fail if there is no terminal, as in a pipe.
        let above = editor.create_external_printer().ok().map(|mut printer| {
            let (above, texts) = sync_channel(MAX_QUEUED);
            thread::spawn(move || texts.iter().try_for_each(|text| printer.print(text)));
            above
        });
        thread::spawn(move || {
            asked.iter().all(|prompt| keys.send(to_typed(editor.readline(&prompt))).is_ok())
        });
        let modes_before = tcgetattr(stdin()).ok();
        if above.is_some()
            && let Some(mut modes) = modes_before.clone()
        {
            // Between prompts, the kernel would truncate pasted lines at 4096 bytes and echo them twice.
            modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            tcsetattr(stdin(), OptionalActions::Now, &modes)?;
        }
        Ok(Self {
            prompts,
            typed,
            completions,
            above,
            modes_before,
            is_editing: false,
            is_mid_line: false,
            is_cut_off: true,
            width: 0,
        })
    }

    pub(crate) const fn is_real(&self) -> bool {
        self.modes_before.is_some()
    }

    /// Prompts for a line, which [`Self::typed`] returns.
    pub(crate) fn read(&mut self, prompt: String) -> anyhow::Result<()> {
        if self.is_editing {
            return Ok(());
        }
        // The editor clears the line it starts on.
        if self.is_mid_line {
            self.print("\n".to_owned())?;
        }
        self.is_editing = true;
        Ok(self.prompts.send(prompt)?)
    }

    pub(crate) async fn typed(&mut self) -> rustyline::Result<Typed> {
        let typed = self.typed.recv().await.unwrap_or(Ok(Typed::End));
        self.is_editing = matches!(typed, Ok(Typed::Tab(_)));
        self.is_cut_off = !matches!(typed, Ok(Typed::End));
        typed
    }

    pub(crate) fn complete(&self, completion: v1::Completion) {
        let _or_ended = self.completions.send(completion);
    }

    pub(crate) fn print(&mut self, text: String) -> io::Result<()> {
        match &self.above {
            _ if text.is_empty() => {}
            Some(above) if self.is_editing => drop(above.try_send(text)),
            _ => {
                self.is_mid_line = !text.ends_with('\n');
                stdout().write_all(text.as_bytes())?;
            }
        }
        stdout().flush()
    }

    /// The number of columns, if it has changed.
    pub(crate) fn new_width(&mut self) -> Option<u32> {
        let width = tcgetwinsize(stdout()).ok()?.ws_col.into();
        (std::mem::replace(&mut self.width, width) != width).then_some(width)
    }
}

/// The connection may break while the editor has the terminal in raw mode. Pending console input is discarded, or the
/// user's own shell would run it.
impl Drop for Terminal {
    fn drop(&mut self) {
        if let Some(modes) = &self.modes_before {
            if self.is_cut_off {
                discard_input();
            }
            let _or_gone = tcsetattr(stdin(), OptionalActions::Flush, modes);
        }
        if stdout().is_terminal() {
            let end = if self.is_editing || self.is_mid_line { "\n" } else { "" };
            let _or_gone = write!(stdout(), "{RESET}{end}").and_then(|()| stdout().flush());
        }
    }
}

/// Discards input until the rest of a paste has arrived. Does not read, because the editor may be reading too.
fn discard_input() {
    let (input, quiet) = (stdin(), Timespec { tv_sec: 0, tv_nsec: 300_000_000 });
    while poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&quiet)) == Ok(1)
        && tcflush(&input, QueueSelector::IFlush).is_ok()
    {}
}

fn to_typed(read: rustyline::Result<String>) -> rustyline::Result<Typed> {
    match read {
        Err(ReadlineError::Interrupted) => Ok(Typed::Interrupt),
        Err(ReadlineError::Eof) => Ok(Typed::End),
        read => read.map(Typed::Line),
    }
}

struct RemoteCompleter {
    keys: UnboundedSender<rustyline::Result<Typed>>,
    answers: Receiver<v1::Completion>,
}

impl Completer for RemoteCompleter {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let _too_late = self.answers.try_iter().count();
        let _or_ended = self.keys.send(Ok(Typed::Tab(line[..at].to_owned())));
        let v1::Completion { added, mut choices } =
            self.answers.recv_timeout(COMPLETION_TIMEOUT).unwrap_or_default();
        if !added.is_empty() {
            choices = vec![added.clone()];
        }
        let pair = |choice: &String| Pair { display: one_line(choice), replacement: one_line(&added) };
        Ok((at, choices.iter().map(pair).collect()))
    }
}

impl rustyline::Helper for RemoteCompleter {}
impl rustyline::highlight::Highlighter for RemoteCompleter {}
impl rustyline::validate::Validator for RemoteCompleter {}
impl rustyline::hint::Hinter for RemoteCompleter {
    type Hint = String;
}

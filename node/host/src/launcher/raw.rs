//! The streams of `relupctl run --raw`. They are named pipes, which each poll opens anew. So the data never reaches the
//! disk, and a command waits for a slow reader.

use super::task::Files;
use data_encoding::BASE64;
use relupd_sys::durable::if_found;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::thread;

/// The most that one poll reads from each stream, in bytes.
pub(super) const MAX_PART: usize = 512 << 10;

/// This file appears once all input has been written.
const END_OF_INPUT: &str = "end-of-input";

/// Keeps the pipes open between polls. Otherwise they would lose their content.
pub(super) struct Pipes {
    input: Option<File>,
    _output: [File; 2],
}

impl Pipes {
    /// Also returns the command's stdin, stdout and stderr.
    pub(super) fn create(files: &Files) -> io::Result<(Self, [Stdio; 3])> {
        let [stdin, stdout, stderr] = ["stdin", "stdout", "stderr"].map(|name| files.path(name));
        let writer = |path: &Path| OpenOptions::new().write(true).open(path);
        let output = [create(&stdout)?, create(&stderr)?];
        let _until_both_ends_are_open = create(&stdin)?;
        let input = writer(&stdin)?;
        let mut from_polls = File::open(&stdin)?;
        // A program that opens /dev/stdin would wait forever on a named pipe whose writer has finished.
        let (for_command, mut to_command) = io::pipe()?;
        thread::spawn(move || forward(&mut from_polls, &mut to_command));
        let streams = [for_command.into(), writer(&stdout)?.into(), writer(&stderr)?.into()];
        Ok((Self { input: Some(input), _output: output }, streams))
    }

    pub(super) fn close_input_if_complete(&mut self, files: &Files) {
        if self.input.is_some() && files.path(END_OF_INPUT).exists() {
            self.input = None;
        }
    }
}

fn forward(from: &mut File, to: &mut io::PipeWriter) {
    // This fails only if the command has closed its stdin.
    let _unwanted = io::copy(from, to);
}

/// Opening a named pipe for both reading and writing does not wait for another process.
fn create(path: &Path) -> io::Result<File> {
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)?;
    OpenOptions::new().read(true).write(true).open(path)
}

/// Returns how much of the input was taken without waiting. If the command has closed its stdin, that is all of it.
pub(super) fn write(files: &Files, input: &[u8]) -> io::Result<usize> {
    let mut pipe = match rustix::fs::open(
        files.path("stdin"),
        OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    ) {
        Err(Errno::NXIO | Errno::NOENT) => return Ok(input.len()),
        opened => File::from(opened?),
    };
    match pipe.write(input) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(input.len()),
        written => written,
    }
}

pub(super) fn end_input(files: &Files) -> io::Result<()> {
    if_found(fs::write(files.path(END_OF_INPUT), "")).map(drop)
}

/// Appends what the stream has ready, until `part` is full.
pub(super) fn read(files: &Files, stream: &str, part: &mut Vec<u8>) -> io::Result<()> {
    let pipe = match rustix::fs::open(
        files.path(stream),
        OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    ) {
        Err(Errno::NOENT) => return Ok(()),
        opened => File::from(opened?),
    };
    match pipe.take((MAX_PART - part.len()) as u64).read_to_end(part) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        read => read.map(drop),
    }
}

/// The input and output of a job are text.
pub(crate) fn encode(message: &impl prost::Message) -> String {
    BASE64.encode(&message.encode_to_vec())
}

pub(crate) fn decode<M: prost::Message + Default>(text: &str) -> io::Result<M> {
    let bytes = BASE64.decode(text.trim().as_bytes()).map_err(io::Error::other)?;
    M::decode(bytes.as_slice()).map_err(io::Error::other)
}

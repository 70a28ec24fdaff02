//! Replays logs that released versions recorded. Today's rules must reach the same bytes, or a cluster of
//! old and new daemons would diverge (S8). These files never change; `recorder.rs` describes their layout.

use flate2::read::GzDecoder;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Entry;
use std::collections::BTreeSet;
use std::io::Read as _;

#[derive(Default)]
struct Replayed {
    logs: usize,
    /// The kinds of commands that were accepted at least once.
    commands: BTreeSet<String>,
}

fn replay(compressed: &[u8], format: Format) -> Replayed {
    let mut frames = Vec::new();
    GzDecoder::new(compressed).read_to_end(&mut frames).unwrap();
    let (mut rest, mut state, mut replayed) = (frames.as_slice(), None, Replayed::default());
    while let [letter, a, b, c, d, after @ ..] = rest {
        let (content, next) = after.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
        rest = next;
        let log = replayed.logs + 1;
        match (letter, &mut state) {
            (b'S', _) => state = Some(ClusterState::decode(content, format).unwrap()),
            (b'E', Some(state)) => {
                let entry = Entry::decode(content, format).unwrap();
                // A released daemon must also be able to read what today's daemon proposes.
                assert!(entry.encode(state.format) == content, "log {log}: encoded differently: {entry:?}");
                if state.apply(&entry).is_ok() {
                    let command = format!("{:?}", entry.command);
                    replayed.commands.insert(command.split([' ', '(']).next().unwrap().to_owned());
                }
            }
            (b'D', Some(state)) => {
                let recorded = String::from_utf8_lossy(content);
                assert_eq!(state.digest().to_string(), recorded, "log {log}: {:#?}", state.events);
                replayed.logs = log;
            }
            (letter, _) => panic!("log {log}: unexpected frame {letter}"),
        }
    }
    replayed
}

#[test]
fn in_format_1_the_state_is_that_of_0_1_0() {
    assert_eq!(replay(include_bytes!("format-1.log.gz"), Format(1)).logs, 80);
}

/// Recorded from this crate's tests and from ten seeds of the simulator. Some of the logs begin in format 1.
#[test]
fn in_format_11_the_state_is_that_of_0_2_0() {
    let replayed = replay(include_bytes!("format-11.log.gz"), Format(11));
    assert_eq!(replayed.logs, 389);
    assert_eq!(replayed.commands.len(), 40, "0.2.0 has 40 commands: {:?}", replayed.commands);
}

/// Recorded from this crate's tests and from twelve seeds of the simulator. Some of the logs begin in an earlier format.
#[test]
fn in_format_12_the_state_is_that_of_0_3_0() {
    let replayed = replay(include_bytes!("format-12.log.gz"), Format(12));
    assert_eq!(replayed.logs, 298);
    assert_eq!(replayed.commands.len(), 49, "0.3.0 has 49 commands: {:?}", replayed.commands);
}

/// Recorded from this crate's tests and from nine seeds of the simulator. Some of the logs begin in an earlier format.
#[test]
fn in_format_13_the_state_is_that_of_0_4_0() {
    let replayed = replay(include_bytes!("format-13.log.gz"), Format(13));
    assert_eq!(replayed.logs, 552);
    assert_eq!(replayed.commands.len(), 53, "0.4.0 has 53 commands: {:?}", replayed.commands);
}

/// Recorded from this crate's tests and from ten seeds of the simulator. Some of the logs begin in an earlier format.
#[test]
fn in_format_14_the_state_is_that_of_0_5_0() {
    let replayed = replay(include_bytes!("format-14.log.gz"), Format(14));
    assert_eq!(replayed.logs, 631);
    assert_eq!(replayed.commands.len(), 57, "0.5.0 has 57 commands: {:?}", replayed.commands);
}

/// Recorded from this crate's tests and from twelve seeds of the simulator. Some of the logs begin in an earlier format.
#[test]
fn in_format_15_the_state_is_that_of_0_6_0() {
    let replayed = replay(include_bytes!("format-15.log.gz"), Format(15));
    assert_eq!(replayed.logs, 665);
    assert_eq!(replayed.commands.len(), 60, "0.6.0 has 60 commands: {:?}", replayed.commands);
}

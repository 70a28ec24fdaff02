//! Runs inside the released relupd's own sources: applies what the simulator wrote down, by the released rules, and says
//! where the state becomes another one.

use relupd_core::format::{Format};
use relupd_core::ids::Digest;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Entry;
use std::process::exit;

fn main() {
    if std::env::args().nth(1).as_deref() == Some("--format") {
        return println!("{}", Format::NEWEST);
    }
    let (mut entries, mut digests) = (0_u64, 0_u64);
    for path in std::env::args().skip(1) {
        let book = std::fs::read(&path).expect("a log of the simulator");
        let mut rest = book.as_slice();
        let mut state: Option<ClusterState> = None;
        while let [letter, a, b, c, d, after @ ..] = rest {
            let (content, next) = after.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
            rest = next;
            match (letter, &mut state) {
                (b'S', _) => state = Some(ClusterState::decode(content, Format::NEWEST).expect("a state")),
                (b'E', Some(state)) => {
                    let entry = Entry::decode(content, Format::NEWEST).expect("an entry that it reads");
                    let _outcome = state.apply(&entry);
                    entries += 1;
                }
                (b'D', Some(state)) => {
                    digests += 1;
                    if Digest::of(&state.encode()).to_string().as_bytes() != content {
                        println!("{path}: entry {entries}: the released rules come to another state (S8)");
                        exit(1);
                    }
                }
                _ => panic!("{path} is damaged"),
            }
        }
    }
    println!("{entries} entries, {digests} equal states");
}

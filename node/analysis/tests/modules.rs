//! Compiled modules, which the installed Erlang builds or provides.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use relupd_analysis::{Beam, StartFunction};
use std::fs;
use std::process::Command;

fn eval(code: &str) -> String {
    let output = Command::new("erl").args(["-noshell", "-noinput", "-eval", code]).output().unwrap();
    assert!(output.status.success(), "erl: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stdout).unwrap()
}

fn compile(source: &str, options: &[&str]) -> Beam {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("sample_sup.erl");
    fs::write(&file, source).unwrap();
    let erlc = Command::new("erlc")
        .args(options)
        .arg("-o")
        .arg(directory.path())
        .arg(&file)
        .output()
        .expect("erlc is missing: run `deploy/setup.sh integration`");
    assert!(erlc.status.success(), "{}", String::from_utf8_lossy(&erlc.stdout));
    Beam::parse(&fs::read(directory.path().join("sample_sup.beam")).unwrap()).unwrap()
}

fn supervisor(children: &str, more: &str) -> String {
    format!(
        "-module(sample_sup).\n-behaviour(supervisor).\n-export([init/1]).\n{more}\
         init([]) -> {{ok, {{#{{}}, [{children}]}}}}.\n"
    )
}

const COUNTER: &str = "#{id => counter, start => {counter, start_link, []}}";
const OLD_STYLE: &str = "{web, {web, start_link, []}, permanent, 5000, worker, [web]}";

#[test]
fn the_code_digest_ignores_debug_information_and_compression() {
    let plain = compile(&supervisor(COUNTER, ""), &[]);
    let with_information = compile(&supervisor(COUNTER, ""), &["+debug_info"]);
    let compressed = compile(&supervisor(COUNTER, ""), &["+compressed"]);
    let other = compile(&supervisor(OLD_STYLE, ""), &[]);
    assert_eq!(plain.interface.module, "sample_sup");
    assert_eq!(plain.code, with_information.code);
    assert_eq!(plain.code, compressed.code);
    assert_ne!(plain.code, other.code);
    assert!(plain.interface.is_supervisor() && !plain.interface.loads_nif());
    let nif = "-export([load/0]).\nload() -> erlang:load_nif(\"x\", 0).\n";
    assert!(compile(&supervisor("", nif), &[]).interface.loads_nif());
}

/// The function that starts the children. The module is stripped of everything but what the VM runs.
fn starts(source: &str) -> StartFunction {
    compile(source, &[]).starts.unwrap()
}

#[test]
fn a_supervisors_children_are_found_from_its_code_alone() {
    let before = starts(&supervisor(COUNTER, ""));
    let after = starts(&supervisor(&format!("{COUNTER}, {OLD_STYLE}"), ""));
    assert_eq!(before.children.iter().collect::<Vec<_>>(), ["counter"]);
    assert_eq!(after.children.iter().collect::<Vec<_>>(), ["counter", "web"]);
    assert_ne!(before.code, after.code);
    let more =
        "-export([f/1]).\nf(X) -> [{Y, other, \"text\"} || Y <- X, Y > 1.5, is_atom(element(1, Y))].\n";
    let moved = starts(&supervisor(COUNTER, more));
    assert_eq!(before.code, moved.code, "only its position differs");
}

#[test]
fn line_numbers_and_unrelated_strings_are_ignored() {
    let logs = |before: &str, greeting: &str| {
        let more = format!(
            "-export([f/1]).\nf(X) -> <<\"{before}\", X/binary>>.\n{}\
             greet(X) -> logger:notice(#{{a => X}}, #{{line => ?LINE, file => \"x.erl\", mfa => f}}), <<\"{greeting}\", X/binary>>.\n",
            before.replace(|_: char| true, "\n")
        );
        starts(&supervisor("#{id => greet(<<>>), start => {a, b, []}}", &more))
    };
    let before = logs("ab", "hello");
    assert_eq!(before, logs("abcdef", "hello"));
    assert_ne!(before.code, logs("ab", "hallo").code);
}

#[test]
fn code_that_starts_a_child_mentions_its_module() {
    let child = |module: &str| {
        let port = "Port = list_to_integer(os:getenv(\"PORT\")),";
        starts(&supervisor(
            &format!("begin {port} #{{id => Port, start => {{{module}, start_link, [Port]}}}} end"),
            "",
        ))
    };
    let before = child("cart");
    assert!(before.names.contains("cart") && before.children.is_empty(), "{before:?}");
    assert!(!child("shop").names.contains("cart"));
}

#[test]
fn a_child_module_exports_start_link_or_child_spec() {
    let exporting = |more: &str| compile(&supervisor("", more), &[]).interface.can_be_child();
    let plain = exporting("");
    assert!(!plain);
    for name in ["start_link", "child_spec"] {
        assert!(exporting(&format!("-export([{name}/0]).\n{name}() -> ok.\n")));
    }
}

#[test]
fn a_function_includes_the_local_functions_it_calls() {
    let helper = |shutdown: &str| {
        let more = format!(
            "child(Id) -> Start = fun(F) -> {{Id, F, []}} end,\n  #{{id => Id, start => Start(start_link), shutdown => {shutdown}}}.\n\
             unused() -> {shutdown}.\n-export([unused/0]).\n"
        );
        starts(
            &supervisor("child(node())", &more.replace("-export([unused/0]).\n", ""))
                .replace("[init/1]", "[init/1, unused/0]"),
        )
    };
    let before = helper("5000");
    assert_eq!(before, helper("5000"));
    assert_ne!(before.code, helper("6000").code);
}

#[test]
fn an_applications_start_function_is_compared_too() {
    let application = |child: &str| {
        format!(
            "-module(sample_sup).\n-behaviour(application).\n-export([start/2, stop/1]).\n\
             start(_, _) -> supervisor:start_link(sample, [{child}]).\nstop(_) -> ok.\n"
        )
    };
    let before = starts(&application(COUNTER));
    assert_ne!(before.code, starts(&application(OLD_STYLE)).code);
}

#[test]
fn every_supervisor_and_application_in_otp_can_be_decoded() {
    let output = eval("[io:put_chars([D, 10]) || D <- code:get_path(), D =/= \".\"], halt().");
    let mut decoded = 0;
    for directory in output.lines() {
        for file in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(beam) = Beam::parse(&fs::read(file.path()).unwrap_or_default()) else { continue };
            if beam.interface.is_supervisor() || beam.interface.is_application() {
                assert!(beam.starts.is_some(), "{}", beam.interface.module);
                decoded += 1;
            }
        }
    }
    assert!(decoded > 5, "{decoded}");
}

/// A module with these chunks.
fn module(chunks: &[(&[u8; 4], Vec<u8>)]) -> Vec<u8> {
    let mut content = b"FOR1\0\0\0\0BEAM".to_vec();
    for (name, chunk) in chunks {
        content.extend_from_slice(*name);
        content.extend_from_slice(&u32::try_from(chunk.len()).unwrap().to_be_bytes());
        content.extend_from_slice(chunk);
        content.resize(content.len().next_multiple_of(4), 0);
    }
    content
}

#[test]
fn modules_that_exceed_the_limits_are_errors() {
    let atoms = |count: i32, names: &[u8]| (b"AtU8", [&count.to_be_bytes()[..], names].concat());
    assert_eq!(Beam::parse(&module(&[atoms(1, b"\x01a")])).unwrap().interface.module, "a");
    for count in [i32::MAX, i32::MIN, 1 << 21] {
        let empty = vec![0; 1 << 22];
        assert!(Beam::parse(&module(&[atoms(count, &empty)])).is_err(), "{count} atoms");
    }
    let names: Vec<[u8; 4]> = (0..10_000_u32).map(u32::to_be_bytes).collect();
    let chunks: Vec<_> = names.iter().map(|name| (name, vec![])).collect();
    assert!(Beam::parse(&module(&chunks)).is_err());
    assert!(Beam::parse(&vec![b'x'; (64 << 20) + 1]).is_err());
    // A chunk that cannot be decoded is ignored, and the rest is read.
    let deep = [&[131][..], &b"\x68\x01".repeat(1 << 20)].concat();
    let odd = Beam::parse(&module(&[atoms(1, b"\x01a"), (b"Attr", deep)])).unwrap();
    assert!(odd.interface.behaviours.is_empty());
    // `{behaviour, [supervisor]}`, and code in which each operand would contain the next one.
    let attributes =
        b"\x83\x6c\0\0\0\x01\x68\x02\x77\x09behaviour\x6c\0\0\0\x01\x77\x0asupervisor\x6a\x6a".to_vec();
    for nested in [0x17, 0x57] {
        let code = [&[0, 0, 0, 0, 12][..], &vec![nested; 1 << 24]].concat();
        let odd = module(&[atoms(1, b"\x01a"), (b"Attr", attributes.clone()), (b"Code", code)]);
        let odd = Beam::parse(&odd).unwrap();
        assert!(odd.interface.is_supervisor() && odd.starts.is_none());
    }
}

#[test]
fn corrupt_modules_do_not_panic() {
    let output = eval("io:put_chars(code:which(supervisor)), halt().");
    let valid = fs::read(output).unwrap();
    assert_eq!(Beam::parse(&valid).unwrap().interface.module, "supervisor");
    assert!(Beam::parse(b"").is_err() && Beam::parse(b"FOR1\0\0\0\0BEAM").is_err());
    for length in (0..valid.len()).step_by(97) {
        let _ = Beam::parse(&valid[..length]);
    }
    for position in (0..valid.len()).step_by(41) {
        let mut damaged = valid.clone();
        damaged[position] ^= 0xff;
        let _ = Beam::parse(&damaged);
    }
}

//! Compiled modules and ELF binaries. The installed Erlang and Debian's own tools build the inputs or confirm the
//! results.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod erlang;

use relupd_release::beam::{Beam, Function};
use relupd_release::elf::{ElfFile, Finding, Hardening, HostLibraries, is_elf};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Where `deploy/setup.sh integration` unpacks programs.
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/usr/bin");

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
fn starts(source: &str) -> Function {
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
    let output = erlang::eval("[io:put_chars([D, 10]) || D <- code:get_path(), D =/= \".\"], halt().", &[]);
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
    let output = erlang::eval("io:put_chars(code:which(supervisor)), halt().", &[]);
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

/// Binaries from the installed Erlang, plus some system binaries that are hardened differently.
fn binaries() -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> =
        ["/bin/ls", "/bin/sh", "/usr/bin/openssl", "/usr/bin/tar"].iter().map(PathBuf::from).collect();
    for erts in fs::read_dir("/usr/lib/erlang").into_iter().flatten().flatten() {
        let bin = erts.path().join("bin");
        found.extend(
            ["beam.smp", "erlexec", "epmd", "erl_child_setup", "inet_gethost"].map(|name| bin.join(name)),
        );
    }
    for library in fs::read_dir("/usr/lib/erlang/lib").into_iter().flatten().flatten() {
        found.extend(["crypto.so", "asn1rt_nif.so"].map(|name| library.path().join("priv/lib").join(name)));
    }
    found.retain(|path| path.is_file());
    assert!(!found.is_empty());
    found
}

fn parse(path: &PathBuf) -> ElfFile {
    ElfFile::parse(&fs::read(path).unwrap()).unwrap()
}

/// The results of `hardening-check`, by check name.
fn hardening_check(path: &PathBuf) -> BTreeMap<String, String> {
    let search = format!("{}:{TOOLS}", std::env::var("PATH").unwrap());
    let output = Command::new("hardening-check").arg(path).env("PATH", search).output();
    let output = output.expect("hardening-check is missing: run `deploy/setup.sh integration`");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let answers = text.lines().skip(1).filter_map(|line| line.trim().split_once(": "));
    answers.map(|(question, answer)| (question.to_owned(), answer.to_owned())).collect()
}

#[test]
fn agrees_with_debians_hardening_check() {
    let mut compared = 0;
    for path in binaries() {
        let theirs = hardening_check(&path);
        let Hardening { pie, stack_protector, fortify, relro, immediate_binding, control_flow } =
            parse(&path).hardening;
        for (question, ours) in [
            ("Position Independent Executable", pie),
            ("Stack protected", stack_protector),
            ("Fortify Source functions", fortify),
            ("Read-only relocations", relro),
            ("Immediate binding", immediate_binding),
            ("Control flow integrity", control_flow),
        ] {
            let answer = &theirs[question];
            let expected = match answer {
                _ if answer.starts_with("yes") => Finding::Yes,
                _ if answer.contains("regular shared library") => Finding::DoesNotApply,
                _ if answer.starts_with("unknown") => Finding::Unknown,
                _ => Finding::No,
            };
            assert_eq!(ours, expected, "{}: {question}: {answer}", path.display());
            compared += 1;
        }
    }
    assert!(compared >= 6, "{compared}");
}

#[test]
fn dependencies_match_readelf() {
    for path in binaries() {
        let output = Command::new("readelf")
            .arg("-dVW")
            .arg(&path)
            .output()
            .expect("readelf is missing: run `deploy/setup.sh integration`");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let file = parse(&path);
        let needed: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("(NEEDED)"))
            .filter_map(|line| line.split_once('[')?.1.strip_suffix(']'))
            .collect();
        assert_eq!(needed.len(), file.needed.len(), "{}: {needed:?}", path.display());
        for name in needed {
            assert!(file.needed.contains(name), "{}: {name}", path.display());
        }
        for version in file.required_versions.values().flatten() {
            assert!(text.contains(&format!("Name: {version} ")), "{}: {version}", path.display());
        }
        assert!(file.interpreter.is_some() || file.hardening.pie == Finding::DoesNotApply);
    }
}

#[test]
fn invalid_elf_files_do_not_panic() {
    let valid = fs::read("/bin/ls").unwrap();
    assert!(is_elf(&valid) && !is_elf(b"#!/bin/sh\n"));
    assert!(ElfFile::parse(b"#!/bin/sh\n").is_err());
    for length in (0..valid.len().min(4096)).step_by(37) {
        let _ = ElfFile::parse(&valid[..length]);
    }
    for position in (16..4096).step_by(13) {
        let mut damaged = valid.clone();
        damaged[position] ^= 0xff;
        let _ = ElfFile::parse(&damaged);
    }
}

#[test]
fn missing_dependencies_are_reported() {
    let path = PathBuf::from("/bin/ls");
    let valid = parse(&path);
    let mut host = HostLibraries::of_this_host();
    assert_eq!(host.unmet(&path, &valid), Vec::<String>::new());

    let mut other = valid.clone();
    other.needed.insert("libnowhere.so.7".to_owned());
    other.required_versions.entry("libc.so.6".to_owned()).or_default().insert("GLIBC_9.99".to_owned());
    other.interpreter = Some("/lib/ld-nowhere.so".to_owned());
    assert_eq!(
        host.unmet(&path, &other),
        [
            "libc.so.6 on this host lacks GLIBC_9.99",
            "libnowhere.so.7 is not on this host",
            "the loader /lib/ld-nowhere.so is not on this host",
        ]
    );
    let mut nothing = HostLibraries::in_directories(Vec::new());
    assert!(nothing.unmet(&path, &valid).contains(&"libc.so.6 is not on this host".to_owned()));
}

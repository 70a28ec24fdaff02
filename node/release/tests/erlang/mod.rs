//! Runs the installed Erlang, which `deploy/setup.sh integration` provides.

#![allow(dead_code, reason = "each test binary uses different helpers")]

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn eval(code: &str, arguments: &[&OsStr]) -> String {
    let output = Command::new("erl")
        .args(["-noshell", "-noinput", "-eval", code, "-extra"])
        .args(arguments)
        .env("HOME", "/")
        .output()
        .expect("erl is missing: run `deploy/setup.sh integration`");
    assert!(output.status.success(), "erl: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stdout).expect("the script prints UTF-8")
}

/// The term files in an OTP installation.
pub(crate) fn term_files(root: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![PathBuf::from(root)];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).expect("OTP is installed") {
            let path = entry.expect("readable").path();
            if path.is_dir() && !path.is_symlink() {
                directories.push(path);
            } else if is_term_file(&path) && path.is_file() {
                files.push(path);
            }
        }
    }
    files.sort();
    assert!(!files.is_empty(), "no term files under {root}");
    files
}

fn is_term_file(path: &Path) -> bool {
    let extension = path.extension().and_then(OsStr::to_str);
    let name = path.file_name().and_then(OsStr::to_str);
    matches!(extension, Some("app" | "appup" | "rel" | "config" | "script"))
        || matches!(name, Some("relup" | "RELEASES"))
}

/// Whether `file:consult/1` reads each of the files.
pub(crate) fn can_consult(files: &[PathBuf]) -> Vec<bool> {
    let code = "[io:put_chars(case file:consult(F) of {ok,_} -> \"y\"; _ -> \"n\" end) || F <- init:get_plain_arguments()], halt().";
    let arguments: Vec<&OsStr> = files.iter().map(|file| file.as_os_str()).collect();
    let results = eval(code, &arguments);
    assert_eq!(results.len(), files.len());
    results.bytes().map(|result| result == b'y').collect()
}

/// Reads `content` with `file:consult/1` and prints the terms again.
pub(crate) fn reprint(content: &str) -> String {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("terms");
    std::fs::write(&file, content).expect("writable");
    let code = "io:setopts([{encoding,utf8}]), {ok,Ts} = file:consult(hd(init:get_plain_arguments())), [io:format(\"~tp.~n\",[T]) || T <- Ts], halt().";
    eval(code, &[file.as_os_str()])
}

/// A release archive created by `systools:make_tar/2`.
pub(crate) fn systools_archive() -> Vec<u8> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let code = r#"
        [Dir] = init:get_plain_arguments(), ok = file:set_cwd(Dir),
        [application:load(A) || A <- [kernel, stdlib, sasl]],
        Vsn = fun(A) -> {ok, V} = application:get_key(A, vsn), {A, V} end,
        Rel = {release, {"tiny", "1.0.0"}, {erts, erlang:system_info(version)},
               [Vsn(A) || A <- [kernel, stdlib, sasl]]},
        ok = file:write_file("tiny.rel", io_lib:format("~p.~n", [Rel])),
        ok = systools:make_script("tiny", [no_warn_sasl, {script_name, "start"}]),
        ok = file:write_file("sys.config", "[]."),
        {ok, _} = file:copy("start.boot", "tiny.boot"),
        ok = systools:make_tar("tiny", []),
        halt()."#;
    eval(code, &[directory.path().as_os_str()]);
    std::fs::read(directory.path().join("tiny.tar.gz")).expect("systools wrote it")
}

//! Black-box tests of the `mast` binary: the exit codes and messages of its commands.

use std::{
    io::Write,
    path::Path,
    process::{Command, Output, Stdio},
};

fn mast(dir: &Path, arguments: &[&str], input: &str) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_mast"))
        .args(arguments)
        .current_dir(dir)
        .env_clear()
        .env("HOME", dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("write");
    child.wait_with_output().expect("the binary ends")
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or(-1)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn an_invalid_configuration_exits_with_78_and_reports_file_and_line() {
    let dir = tempfile::tempdir().expect("temporary directory");
    std::fs::write(dir.path().join("mast.toml"), "[mqtt]\nmax_qso = 1\n").expect("write");
    for arguments in [&["-c", "mast.toml"][..], &["config", "check", "-c", "mast.toml"]] {
        let output = mast(dir.path(), arguments, "");
        assert_eq!(code(&output), 78, "{arguments:?}");
        let error = stderr(&output);
        assert!(
            error.contains("mast.toml:2: unknown key `mqtt.max_qso`; did you mean `mqtt.max_qos`?"),
            "{error}"
        );
    }
    std::fs::write(dir.path().join("mast.toml"), "[auth]\nacl_file = \"acl\"\n").expect("write");
    std::fs::write(dir.path().join("acl"), "nonsense\n").expect("write");
    let output = mast(dir.path(), &["config", "check", "-c", "mast.toml"], "");
    assert_eq!(code(&output), 78);
    assert!(stderr(&output).contains("acl:1"), "{}", stderr(&output));
}

#[test]
fn a_usage_error_exits_with_2() {
    let dir = tempfile::tempdir().expect("temporary directory");
    assert_eq!(code(&mast(dir.path(), &["--nonsense"], "")), 2);
    assert_eq!(code(&mast(dir.path(), &["pub", "-t", "a"], "")), 2);
    assert_eq!(code(&mast(dir.path(), &["--role", "other"], "")), 2);
}

#[test]
fn an_edge_with_a_secret_but_no_cluster_address_suggests_join_and_nats() {
    let dir = tempfile::tempdir().expect("temporary directory");
    std::fs::write(dir.path().join("edge.toml"), "[cluster]\nsecret = '0123456789abcdef'").expect("a file");
    for command in [&["--role", "edge"][..], &["config", "check", "--role", "edge"]] {
        let edge = mast(dir.path(), &[command, &["-c", "edge.toml"]].concat(), "");
        assert_eq!(code(&edge), 78);
        assert!(stderr(&edge).contains("--join") && stderr(&edge).contains("--nats"), "{}", stderr(&edge));
    }
}

#[test]
fn users_are_added_changed_and_deleted() {
    let dir = tempfile::tempdir().expect("temporary directory");
    assert_eq!(code(&mast(dir.path(), &["passwd", "-c", "-b", "pw", "ann", "one"], "")), 0);
    assert_eq!(
        code(&mast(dir.path(), &["passwd", "-c", "-b", "pw", "bob", "x"], "")),
        1,
        "-c overwrites nothing"
    );
    assert_eq!(code(&mast(dir.path(), &["passwd", "pw", "ann"], "two\n")), 0);
    let file = mast_net::auth::PasswordFile::read(&dir.path().join("pw")).expect("a good file");
    let hash = file.find("ann").expect("a user");
    assert!(file.len() == 1 && hash.verify(b"two") && !hash.verify(b"one"));
    assert_eq!(code(&mast(dir.path(), &["passwd", "-D", "pw", "ann"], "")), 0);
    assert_eq!(code(&mast(dir.path(), &["passwd", "-D", "pw", "ann"], "")), 1);
}

#[test]
fn machine_readable_output_goes_to_stdout() {
    let dir = tempfile::tempdir().expect("temporary directory");
    for (arguments, words) in [
        (&["config", "reference"][..], "# Configuration reference"),
        (&["config", "show", "--origin", "--shards", "2"], "# flag --shards"),
        (&["completion", "bash"], "_mast()"),
        (&["--version"], "mast "),
    ] {
        let output = mast(dir.path(), arguments, "");
        assert_eq!(code(&output), 0, "{arguments:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(words), "{arguments:?}");
    }
}

//! Runs a program from `tests/setup.sh --all` that reads commands and prints events, one per line.

use crate::broker::{DEADLINE, target_dir};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// Kafka needs several seconds of CPU time before its first line, and a busy machine gives it only a small share.
const LINE_DEADLINE: Duration = DEADLINE.saturating_mul(4);
/// Exceeds the output of any test, so that the program never waits for the test to read.
const MAX_UNREAD_LINES: usize = 1 << 16;

/// Returns the path of an installed counterpart. Panics if it is missing.
pub fn installed(name: &str) -> PathBuf {
    let path = target_dir().join("real-clients").join(name);
    assert!(path.exists(), "{} is missing: run tests/setup.sh --all", path.display());
    path
}

/// Returns a `java` command with the class path of an installed counterpart, tuned for a short run.
pub fn java(name: &str) -> Command {
    let mut command = Command::new("java");
    command
        .args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"])
        .args(["-Djava.net.preferIPv4Stack=true", "-classpath"])
        .arg(format!("{0}/classes:{0}/lib/*", installed(name).display()));
    command
}

/// A running program, killed on drop. It shares the test's standard error.
pub struct LineProcess {
    child: Child,
    lines: Receiver<String>,
}

impl LineProcess {
    /// Starts the program.
    pub fn start(command: &mut Command) -> LineProcess {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child =
            spawned.unwrap_or_else(|error| panic!("{command:?}: {error}; run tests/setup.sh --all"));
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::sync_channel(MAX_UNREAD_LINES);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        LineProcess { child, lines }
    }

    /// Writes a line to the program.
    pub fn send(&self, line: &str) {
        writeln!(self.child.stdin.as_ref().expect("a pipe"), "{line}").expect("the program runs");
    }

    /// Waits for the next line. Panics, naming `what` it waited for, if the program exits or hangs.
    #[track_caller]
    pub fn receive(&self, what: &str) -> String {
        match self.lines.recv_timeout(LINE_DEADLINE) {
            Ok(line) => line,
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("timed out waiting for {what}"),
            Err(mpsc::RecvTimeoutError::Disconnected) => panic!("the program exited before {what}"),
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a signal");
    }

    /// Kills the program with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

impl Drop for LineProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

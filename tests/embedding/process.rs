//! An embedded broker leaves its process as it found it. The check runs in a child process, where no other test interferes.

use crate::client::{Client, TIMEOUT, http};
use mast::Broker;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

const IN_CHILD: &str = "EMBEDDING_TEST_CHILD";
const TEST: &str = "process::a_broker_changes_nothing_process_wide_and_leaves_no_thread_or_file_open";

static SPAWNING: RwLock<()> = RwLock::new(());

/// A child briefly inherits every open socket and file lock, which would upset a test that expects them to be released.
pub fn prevent_child_processes() -> RwLockReadGuard<'static, ()> {
    SPAWNING.read().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_broker_changes_nothing_process_wide_and_leaves_no_thread_or_file_open() {
    if std::env::var_os(IN_CHILD).is_some() {
        return check_this_process();
    }
    let spawning = SPAWNING.write();
    // The soft limits start where the binary would change them.
    let child = Command::new("sh")
        .args(["-c", "ulimit -Sn 512; ulimit -Sc $(ulimit -Hc); exec \"$@\"", "sh"])
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", TEST, "--nocapture"])
        .env(IN_CHILD, "1")
        // The binary would refuse to start with this.
        .env("MAST__NODE__SHARDS", "not a number")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    drop(spawning);
    let output = child.and_then(std::process::Child::wait_with_output).expect("a child process");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.success() && stdout.contains("<begin><end>") && stderr.is_empty(),
        "{stdout}{stderr}"
    );
}

/// The resource limits, and the signals that are handled or ignored.
fn settings() -> String {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).expect("a file of /proc");
    let status = read("status");
    let signals = status.lines().filter(|line| line.starts_with("SigCgt") || line.starts_with("SigIgn"));
    read("limits") + &signals.collect::<String>()
}

/// The numbers of threads and of open files.
fn resources() -> [usize; 2] {
    ["task", "fd"].map(|name| std::fs::read_dir(format!("/proc/self/{name}")).expect("a directory").count())
}

/// Runs two brokers with clients, the admin API and a bridge between them, and fails to start a third.
fn use_brokers(while_running: impl FnOnce()) {
    let hub = Broker::start().expect("a broker");
    let bridge =
        format!("[tenant.default.connector.uplink]\nurl = 'mqtt://{}'\ntopics = ['up/# out 1']", hub.addr());
    let site = Broker::builder().config_toml(bridge).shards(4).admin_api().start().expect("a broker");
    let mut subscriber = Client::connect(hub.addr(), "subscriber");
    subscriber.subscribe("up/#");
    Client::connect(site.addr(), "publisher").publish("up/1", "bridged", false);
    assert_eq!(subscriber.message(), "bridged");
    let token = site.admin_token().expect("a token");
    assert!(http(site.admin_addr().expect("an address"), "GET /metrics", &token).starts_with("HTTP/1.1 200"));
    Broker::builder().data_dir(site.data_dir()).start().expect_err("the directory is locked");
    while_running();
    drop(subscriber);
    site.stop().expect("a clean stop");
}

fn check_this_process() {
    static HOOK_RAN: AtomicBool = AtomicBool::new(false);
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.payload_as_str() {
        Some("probe") => HOOK_RAN.store(true, Ordering::Relaxed),
        _ => default_hook(panic),
    }));
    // The first runtime of a process opens a socket pair that tokio keeps, and the first thread makes libc handle a signal.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build());
    let before = resources();
    std::thread::spawn(|| ()).join().expect("a thread");
    let initial = settings();

    print!("<begin>");
    use_brokers(|| assert_eq!(settings(), initial));
    print!("<end>");

    assert!(!tracing::dispatcher::has_been_set(), "a logger was installed");
    std::panic::catch_unwind(|| panic!("probe")).expect_err("a panic");
    assert!(HOOK_RAN.load(Ordering::Relaxed), "the panic hook was replaced");
    assert_eq!(resources()[1], before[1], "open files");
    // The kernel lists a thread for a moment after it has ended.
    let deadline = Instant::now() + TIMEOUT;
    while resources() != before {
        assert!(Instant::now() < deadline, "threads and open files: {:?}, before: {before:?}", resources());
        std::thread::sleep(Duration::from_millis(5));
    }
}

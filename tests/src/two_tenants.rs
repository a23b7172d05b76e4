//! With `MAST_TWO_TENANTS=1`, runs each test twice at the same time, as two tenants of one broker.
//!
//! The test runs in two processes that use the same client IDs and topics. The first process owns the broker, which has
//! every listener twice: once for each process, with its own address and tenant. The second process starts no brokers.
//! Whenever the test starts, stops or reloads a broker, both processes synchronize and the first performs the
//! operation.
//!
//! Each test must pass although the other tenant is doing exactly the same.

use std::{
    net::Ipv4Addr,
    path::PathBuf,
    process::{Child, Command},
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use tempfile::TempDir;

use crate::broker::DEADLINE;

/// The environment variable that enables this mode.
const MODE_VAR: &str = "MAST_TWO_TENANTS";
/// The environment variable that passes the prefix of the rendezvous directories to the second process.
const RENDEZVOUS_VAR: &str = "MAST_TWIN_PLACE";

/// This process's role in the test.
#[derive(Debug)]
pub enum Role {
    /// The test runs once, in a single process.
    Single,
    /// This process owns the broker. The address is that of the second process's listeners.
    First(Rendezvous, Ipv4Addr),
    /// This process uses the first process's broker.
    Second(Rendezvous),
}

/// Synchronizes the two processes for one broker, through numbered marker files in a directory.
#[derive(Debug)]
pub struct Rendezvous {
    rendezvous_dir: PathBuf,
    next_step: AtomicU32,
    /// Deletes the directory with the first process's broker.
    _owned: Option<TempDir>,
}

impl Rendezvous {
    fn create(name: &str) -> Rendezvous {
        let dir = tempfile::Builder::new().prefix(name).rand_bytes(0).tempdir().expect("a directory");
        Rendezvous { _owned: Some(dir), ..Rendezvous::join(name) }
    }

    fn join(name: &str) -> Rendezvous {
        let rendezvous_dir = std::env::temp_dir().join(name);
        Rendezvous { rendezvous_dir, next_step: AtomicU32::new(0), _owned: None }
    }
}

/// The details of a broker that the first process passes to the second.
#[derive(Clone, Debug)]
pub struct BrokerInfo {
    /// The broker's directory.
    pub dir: PathBuf,
    /// The first process's address, which also has the admin endpoint.
    pub ip: Ipv4Addr,
    /// The second process's address.
    pub second_ip: Ipv4Addr,
}

/// The second process and the prefix of the rendezvous directories.
struct SecondProcess {
    child: Child,
    prefix: String,
}

static SECOND_PROCESS: OnceLock<Mutex<SecondProcess>> = OnceLock::new();

/// Returns libtest's name for the running test.
fn test_name() -> String {
    let thread = std::thread::current();
    match thread.name() {
        Some(name) if name != "main" => name.to_owned(),
        _ => {
            std::env::args().skip(1).find(|a| !a.starts_with('-')).expect("the test's name in the arguments")
        }
    }
}

fn second_process() -> &'static Mutex<SecondProcess> {
    SECOND_PROCESS.get_or_init(|| {
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let prefix = format!("mast-twin-{}-{time}", std::process::id());
        let child = Command::new(std::env::current_exe().expect("the test has a path"))
            .args([&test_name(), "--exact", "--nocapture"])
            .env(RENDEZVOUS_VAR, &prefix)
            .spawn()
            .expect("the test runs a second time");
        Mutex::new(SecondProcess { child, prefix })
    })
}

static RUNS_ONCE: AtomicBool = AtomicBool::new(false);

/// Makes the test run in one process, even if `MAST_TWO_TENANTS` is set. Call it before creating a broker. `why` only
/// documents the reason.
pub fn runs_once(why: &str) {
    assert!(!why.is_empty());
    RUNS_ONCE.store(true, Ordering::Relaxed);
}

/// Determines this process's role for the test's broker with index `number`, and starts the second process if needed.
pub fn choose_role(number: u32, second_ip: impl FnOnce() -> Ipv4Addr) -> Role {
    if let Ok(prefix) = std::env::var(RENDEZVOUS_VAR) {
        return Role::Second(Rendezvous::join(&format!("{prefix}-{number}")));
    }
    if std::env::var_os(MODE_VAR).is_none() || RUNS_ONCE.load(Ordering::Relaxed) {
        return Role::Single;
    }
    let process = second_process().lock().unwrap_or_else(PoisonError::into_inner);
    Role::First(Rendezvous::create(&format!("{}-{number}", process.prefix)), second_ip())
}

/// Returns whether the second process has exited successfully. Panics if it has failed.
fn second_exited() -> bool {
    let mut process = second_process().lock().unwrap_or_else(PoisonError::into_inner);
    match process.child.try_wait().expect("the child's status is readable") {
        None => false,
        Some(status) if status.success() => true,
        Some(status) => panic!("the test failed as the second tenant ({status}); its report is above"),
    }
}

impl Rendezvous {
    fn wait_for(&self, file: &str, mut peer_exited: impl FnMut() -> bool) {
        let (path, end) = (self.rendezvous_dir.join(file), Instant::now() + DEADLINE * 2);
        while !path.exists() {
            // Check again, because the other process may have written the file just before it exited.
            if peer_exited() && !path.exists() {
                panic!("the other test process exited without writing {file}: the two runs diverged");
            }
            assert!(Instant::now() < end, "timed out waiting for the other test process to write {file}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn write_marker(&self, file: &str, text: &str) {
        let unfinished = self.rendezvous_dir.join(format!("{file}.unfinished"));
        std::fs::write(&unfinished, text).expect("the rendezvous directory is writable");
        std::fs::rename(&unfinished, self.rendezvous_dir.join(file)).expect("a file can be renamed");
    }

    /// In the first process, publishes the broker's details.
    pub fn publish_broker(&self, broker: &BrokerInfo) {
        let text = format!("{}\n{}\n{}", broker.dir.display(), broker.ip, broker.second_ip);
        self.write_marker("broker", &text);
    }

    /// In the second process, waits for the broker's details.
    pub fn wait_for_broker(&self) -> BrokerInfo {
        self.wait_for("broker", || false);
        let text = std::fs::read_to_string(self.rendezvous_dir.join("broker")).expect("just seen");
        let mut lines = text.lines();
        let mut line = || lines.next().expect("three lines");
        let dir = PathBuf::from(line());
        let mut ip = || line().parse().expect("an address");
        BrokerInfo { dir, ip: ip(), second_ip: ip() }
    }

    /// In the first process, waits for the second to arrive, runs `act`, and signals completion.
    pub fn lead<T>(&self, act: impl FnOnce() -> T) -> T {
        let step = self.next_step.fetch_add(1, Ordering::Relaxed);
        self.wait_for(&format!("{step}.here"), second_exited);
        let done = act();
        self.write_marker(&format!("{step}.done"), "");
        done
    }

    /// In the second process, signals arrival and waits until the first has finished its operation.
    pub fn follow(&self) {
        let step = self.next_step.fetch_add(1, Ordering::Relaxed);
        self.write_marker(&format!("{step}.here"), "");
        self.wait_for(&format!("{step}.done"), || false);
    }

    /// In the second process, signals that it no longer needs the broker.
    pub fn leave(&self) {
        self.write_marker("left", "");
    }

    /// In the first process, waits until the second no longer needs the broker.
    pub fn wait_until_left(&self) {
        self.wait_for("left", second_exited);
    }

    /// Publishes a named value, such as the process ID, to the second process.
    pub fn publish_value(&self, name: &str, text: &str) {
        self.write_marker(name, text);
    }

    /// Reads the latest value that the first process published under `name`.
    pub fn read_value(&self, name: &str) -> String {
        std::fs::read_to_string(self.rendezvous_dir.join(name)).expect("a value from the first process")
    }
}

/// Kills the second process after the first has failed.
pub fn kill_second_process() {
    if let Some(process) = SECOND_PROCESS.get() {
        let mut process = process.lock().unwrap_or_else(PoisonError::into_inner);
        // An error means that it has already exited.
        process.child.kill().unwrap_or_default();
    }
}

/// Returns `config` with every listener duplicated, for the tenants `first` and `second`. `{ip}` remains the first
/// process's address.
pub fn duplicate_listeners(config: &str, second_ip: Ipv4Addr) -> String {
    let (mut first, mut second) = (String::new(), String::new());
    let mut in_listener = false;
    for line in config.lines() {
        if let Some(head) = line.strip_prefix('[') {
            let name = head.strip_prefix("listener.").and_then(|n| n.strip_suffix(']'));
            in_listener = name.is_some();
            if let Some(name) = name {
                let (name, part) = name.split_once('.').map_or((name, None), |(n, p)| (n, Some(p)));
                first.push_str(&format!("{line}\n"));
                match part {
                    Some(part) => second.push_str(&format!("[listener.{name}_second.{part}]\n")),
                    None => {
                        first.push_str("tenant = \"first\"\n");
                        second.push_str(&format!("[listener.{name}_second]\ntenant = \"second\"\n"));
                    }
                }
                continue;
            }
        }
        first.push_str(line);
        first.push('\n');
        if in_listener {
            second.push_str(&line.replace("{ip}", &second_ip.to_string()));
            second.push('\n');
        }
    }
    format!("{first}{second}[tenant.first]\n[tenant.second]\n")
}

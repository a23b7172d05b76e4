//! Runs a broker process with its own data directory and loopback address.
//!
//! Each broker listens on a different address in 127/8, so tests can use fixed ports without colliding, even across
//! restarts.

use std::{
    fs::{File, OpenOptions},
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use mast_config::{Endpoint, Place, Sources};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::net::{self, NodeNetwork};
use crate::two_edges::Edges;
use crate::two_tenants::{self, BrokerInfo, Role};

/// The longest that any wait may take before a test fails. It is generous because it detects hangs, not slowness.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The port of the default listener, which is added if the configuration defines none.
pub const PORT: u16 = 1883;
const ADMIN_PORT: u16 = 18083;
/// A broker's `admin.token`, unless the test sets one.
const METRICS_TOKEN: &str = "metrics-token-for-tests";

/// A broker process, killed on drop.
pub struct Broker {
    dir: PathBuf,
    /// Deletes the directory on drop. `None` in the second process of a two-tenant run.
    _temp_dir: Option<TempDir>,
    role: Role,
    /// The address of this process's listeners.
    ip: Ipv4Addr,
    /// The address of the admin endpoint. It differs from `ip` only in the second process of a two-tenant run.
    admin_ip: Ipv4Addr,
    child: Option<Child>,
    env: Vec<(String, String)>,
    file_limit: Option<u32>,
    /// Replaces the binary under test.
    binary: Option<PathBuf>,
    /// In a two-edge run, the second edge. Operations on this broker are applied to it too.
    edges: Option<Edges>,
    /// The network namespace that the broker runs in, if it is not the test's.
    namespace: Option<String>,
}

/// Returns an address in 127/8 that no other running test uses.
pub fn fresh_ip() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Multiplying the process ID by 61 gives each process room for 61 addresses. A process that needs more uses those
    // of the next process ID, which is usually unrelated and short-lived.
    let n = std::process::id().wrapping_mul(61).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
    let n = n % (253 * 254 * 254);
    Ipv4Addr::new(127, (n / (254 * 254)) as u8 + 2, (n / 254 % 254) as u8, (n % 254) as u8 + 1)
}

/// Returns the binary under test: `MAST_BIN` if set, otherwise the one in the test's own profile, which is built if
/// missing.
pub fn binary() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| {
        if let Some(path) = std::env::var_os("MAST_BIN") {
            let path = PathBuf::from(path);
            assert!(path.is_file(), "MAST_BIN is not a file: {}", path.display());
            return path;
        }
        let path = profile_dir().join("mast");
        if !path.is_file() {
            build();
        }
        path
    })
}

/// Returns cargo's target directory.
pub fn target_dir() -> PathBuf {
    profile_dir().parent().expect("target directory").to_owned()
}

/// Returns the directory with the binaries of the current cargo profile.
fn profile_dir() -> PathBuf {
    let exe = std::env::current_exe().expect("the test has a path");
    let directory = exe.parent().expect("the test is in a directory");
    // A test is in target/<profile>/build/<package>/<hash>/out, and a program in target/<profile>.
    let depth = if directory.ends_with("out") { 4 } else { 0 };
    directory.ancestors().nth(depth).expect("the profile's directory").to_owned()
}

fn build() {
    let dir = profile_dir();
    let profile = dir.file_name().and_then(|name| name.to_str()).expect("a profile has a name");
    // The `dev` profile builds into `debug`.
    let profile = if profile == "debug" { "dev" } else { profile };
    let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--profile", profile, "-p", "mast", "--target-dir"])
        .arg(target_dir())
        .current_dir(workspace())
        .status()
        .expect("cargo runs");
    assert!(status.success(), "the broker does not build");
}

/// Returns the root of the workspace.
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace").to_owned()
}

impl Broker {
    /// Starts a broker with the default configuration and one anonymous listener.
    pub fn start() -> Broker {
        Broker::with("")
    }

    /// Starts a broker with `config`, in which `{ip}` and `{dir}` are replaced by its address and directory. A default
    /// listener is added if `config` has none.
    pub fn with(config: &str) -> Broker {
        let mut broker = Broker::prepared();
        broker.configure(config);
        broker.launch();
        broker
    }

    /// Creates a broker without starting it, so that the test can write files first.
    pub fn prepared() -> Broker {
        let mut broker = Broker::single_process();
        broker.edges = Edges::if_enabled(&mut broker);
        broker.configure("");
        broker
    }

    /// Starts a cluster of two edges, regardless of `MAST_TWO_EDGES`. Connections alternate between the edges.
    pub fn of_cluster(config: &str) -> Broker {
        let mut broker = Broker::prepared_cluster();
        broker.configure(config);
        broker.launch();
        broker
    }

    /// Like [`Broker::of_cluster`], but neither configures nor starts it.
    pub fn prepared_cluster() -> Broker {
        let mut broker = Broker::single_process();
        broker.edges = Some(Edges::join(&mut broker));
        broker
    }

    /// Creates an unstarted broker that is a single process, regardless of `MAST_TWO_EDGES`.
    pub(crate) fn single_process() -> Broker {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let role = two_tenants::choose_role(NUMBER.fetch_add(1, Ordering::Relaxed), fresh_ip);
        let (env, file_limit, child) = (Vec::new(), None, None);
        if let Role::Second(rendezvous) = &role {
            let BrokerInfo { dir, ip: admin_ip, second_ip: ip } = rendezvous.wait_for_broker();
            return Broker {
                dir,
                _temp_dir: None,
                role,
                ip,
                admin_ip,
                child,
                env,
                file_limit,
                binary: None,
                edges: None,
                namespace: None,
            };
        }
        let temp_dir =
            tempfile::Builder::new().prefix("mast-test-").tempdir().expect("a temporary directory");
        let (dir, ip) = (temp_dir.path().to_owned(), fresh_ip());
        if let Role::First(rendezvous, second_ip) = &role {
            rendezvous.publish_broker(&BrokerInfo { dir: dir.clone(), ip, second_ip: *second_ip });
        }
        Broker {
            dir,
            _temp_dir: Some(temp_dir),
            role,
            ip,
            admin_ip: ip,
            child,
            env,
            file_limit,
            binary: None,
            edges: None,
            namespace: None,
        }
    }

    /// Creates an unstarted broker that will run in a network namespace.
    pub(crate) fn in_namespace(node: &NodeNetwork) -> Broker {
        let mut broker = Broker::single_process();
        (broker.ip, broker.admin_ip) = (node.outer, node.outer);
        broker.namespace = Some(node.namespace.clone());
        broker
    }

    fn is_second(&self) -> bool {
        matches!(self.role, Role::Second(_))
    }

    /// Runs `act` on the broker. In a two-tenant run, both processes meet here and only the first runs it.
    fn run_in_owner<T: Default>(&mut self, act: impl FnOnce(&mut Broker) -> T) -> T {
        match std::mem::replace(&mut self.role, Role::Single) {
            Role::Single => act(self),
            Role::First(rendezvous, second_ip) => {
                let done = rendezvous.lead(|| act(self));
                if let Some(child) = &self.child {
                    rendezvous.publish_value("pid", &child.id().to_string());
                }
                self.role = Role::First(rendezvous, second_ip);
                done
            }
            Role::Second(rendezvous) => {
                rendezvous.follow();
                self.role = Role::Second(rendezvous);
                T::default()
            }
        }
    }

    /// Sets an environment variable for the next start.
    pub fn env(&mut self, name: &str, value: &str) {
        if let Some(edges) = &mut self.edges {
            edges.other.env(name, value);
        }
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Sets the open file limit for the next start.
    pub fn limit_files(&mut self, file_limit: u32) {
        if let Some(edges) = &mut self.edges {
            edges.other.limit_files(file_limit);
        }
        self.file_limit = Some(file_limit);
    }

    /// Sets the binary of the next start.
    pub fn use_binary(&mut self, path: &Path) {
        self.binary = Some(path.to_owned());
    }

    /// Replaces the configuration file. It takes effect at the next start or [`Broker::reload`].
    pub fn configure(&self, config: &str) {
        let mut text = config.to_owned();
        if !text.contains("[listener.") {
            text.push_str(&format!("\n[listener.main]\nbind = [\"{{ip}}\"]\nport = {PORT}\n"));
        }
        if let Role::First(_, second_ip) = &self.role {
            text = two_tenants::duplicate_listeners(&text, *second_ip);
        }
        if let Some(edges) = &self.edges {
            edges.configure(&text, &self.dir);
        }
        text = text.replace("{ip}", &self.ip.to_string());
        text = text.replace("{dir}", &self.dir.display().to_string());
        self.write("mast.toml", &self.with_lasting_anonymous_access(text));
    }

    /// Makes the default anonymous access of listeners explicit, because many tests use anonymous clients beside users. A test of
    /// the default writes `allow_anonymous = 'auto'`.
    fn with_lasting_anonymous_access(&self, mut text: String) -> String {
        if text.lines().any(|line| line.contains("allow_anonymous") && line.contains("auto")) {
            return text;
        }
        let place = Place { variables: self.env.iter().cloned().collect(), is_root: true };
        let file = self.dir.join("mast.toml");
        let checked = Sources { place, ..Sources::default() }.check(Some((file.as_path(), text.as_str())));
        let Ok((config, _)) = checked else { return text };
        for listener in config.listeners.iter().filter(|listener| listener.is_anonymous_by_default) {
            // Without `bind`, the setting would open all interfaces.
            if !matches!(listener.endpoint, Endpoint::Tcp { optional_v6: true, .. }) {
                let header = format!("[listener.{}]\n", listener.name);
                text = text.replace(&header, &format!("{header}allow_anonymous = true\n"));
            }
        }
        text
    }

    /// Writes a file into the broker's directory and returns its path.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        // In a two-tenant run, the second process must not overwrite the files that the broker reads.
        let path = self.dir.join(if self.is_second() { format!("second-{name}") } else { name.to_owned() });
        std::fs::write(&path, text).expect("the broker's directory is writable");
        path
    }

    /// Adds a user to the password file `users` in the broker's directory, using `mast passwd`.
    pub fn add_user(&self, user: &str, password: &str) {
        if self.is_second() {
            return;
        }
        let file = self.dir().join("users");
        if !file.exists() {
            self.write("users", "");
        }
        let status = Command::new(binary()).args(["passwd", "-b"]).arg(file).args([user, password]).status();
        assert!(status.expect("mast passwd runs").success());
    }

    /// Returns the directory that holds the broker's configuration, log and data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Starts the broker and waits until it is ready.
    pub fn launch(&mut self) {
        self.spawn();
        self.wait_ready();
    }

    /// Starts the broker without waiting.
    pub fn spawn(&mut self) {
        self.run_in_owner(Broker::start_process);
    }

    fn start_process(&mut self) {
        assert!(self.child.is_none(), "the broker is already running");
        let log = self.open_log();
        let program = self.binary.clone().unwrap_or_else(|| binary().to_owned());
        let mut command = match self.file_limit {
            None => Command::new(program),
            Some(n) => {
                let mut command = Command::new("prlimit");
                command.arg(format!("--nofile={n}:{n}")).arg(program);
                command
            }
        };
        let config = std::fs::read_to_string(self.dir.join("mast.toml")).unwrap_or_default();
        if let Some(shards) = std::env::var_os("MAST_SHARDS").filter(|_| !config.contains("shards")) {
            command.env("MAST__NODE__SHARDS", shards);
            // On a busy machine, shared threads would hide races between shards, so only half of the brokers use them.
            command.env("MAST__NODE__SHARE_THREADS", self.ip.to_bits().is_multiple_of(2).to_string());
        }
        if !config.contains("[admin]\ntoken") {
            command.env("MAST__ADMIN__TOKEN", METRICS_TOKEN);
        }
        command
            .arg("-c")
            .arg(self.dir.join("mast.toml"))
            .arg("--data-dir")
            .arg(self.data_dir())
            .env("MAST__NODE__LOG_FORMAT", "text")
            .env("MAST__ADMIN__BIND", format!("{}:{ADMIN_PORT}", self.admin_ip))
            .envs(self.env.iter().map(|(k, v)| (k, v)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log's handle"))
            .stderr(log);
        let child = match &self.namespace {
            None => command.spawn(),
            Some(namespace) => net::inside(namespace, || command.spawn()),
        };
        self.child = Some(child.expect("the broker's binary runs"));
    }

    fn open_log(&self) -> File {
        let path = self.dir.join("broker.log");
        OpenOptions::new().create(true).append(true).open(path).expect("a log file")
    }

    /// Waits until `/readyz` returns 200.
    pub fn wait_ready(&mut self) {
        let end = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.try_exit() {
                panic!("the broker exited during startup ({status}):\n{}", self.log());
            }
            if self.http("/readyz").is_some_and(|(status, _)| status == 200) {
                break;
            }
            assert!(Instant::now() < end, "the broker did not become ready:\n{}", self.log());
            // A cluster takes seconds, and polling it fast takes CPU time from the other tests.
            let waited = DEADLINE.saturating_sub(end.saturating_duration_since(Instant::now()));
            std::thread::sleep((waited / 8).clamp(Duration::from_millis(5), Duration::from_millis(100)));
        }
        // The second edge joins the first, so it starts only once the first is ready.
        if let Some(edges) = &mut self.edges
            && edges.other.child.is_none()
        {
            edges.other.launch();
        }
    }

    fn try_exit(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().expect("the child's status is readable")
    }

    /// Waits for the broker to exit.
    pub fn wait_exit(&mut self) -> ExitStatus {
        assert!(!self.is_second(), "only the process that owns the broker can wait for its exit");
        let end = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.try_exit() {
                self.child = None;
                return status;
            }
            assert!(Instant::now() < end, "the broker did not exit:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(edges) = &mut self.edges {
            edges.other.kill();
        }
        self.run_in_owner(Broker::kill_process);
    }

    fn kill_process(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that the process has already exited; `wait` still reaps it.
            child.kill().unwrap_or_default();
            child.wait().expect("a killed child can be reaped");
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        if let Some(edges) = &self.edges {
            edges.other.signal(signal);
        }
        kill_process(self.pid(), signal).expect("the broker can be signalled");
    }

    /// Sends `signal` (STOP or CONT) to the broker and its child processes.
    pub fn freeze(&self, signal: Signal) {
        let tasks =
            std::fs::read_dir(format!("/proc/{}/task", self.id())).expect("the broker runs").flatten();
        let children = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
        for text in children.collect::<Vec<_>>() {
            for child in text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
                kill_process(child, signal).expect("the child process runs");
            }
        }
        self.signal(signal);
    }

    /// Sends SIGTERM and waits for the broker to exit.
    pub fn terminate(&mut self) -> ExitStatus {
        if let Some(edges) = &mut self.edges {
            let status = edges.other.terminate();
            assert!(status.success(), "SIGTERM of the other edge: {status}\n{}", edges.other.log());
        }
        self.run_in_owner(|broker| {
            kill_process(broker.pid(), Signal::TERM).expect("the broker can be signalled");
            broker.wait_exit()
        })
    }

    /// Kills the broker with SIGKILL and starts it again on the same data.
    pub fn crash(&mut self) {
        self.kill();
        self.launch();
    }

    /// Stops the broker with SIGTERM and starts it again on the same data.
    pub fn restart(&mut self) {
        let status = self.terminate();
        assert!(status.success(), "SIGTERM: {status}\n{}", self.log());
        self.launch();
    }

    /// Sends SIGHUP, waits for the outcome in the log, and returns whether the reload succeeded.
    pub fn reload(&self) -> bool {
        let other = self.edges.as_ref().map(|edges| edges.other.reload());
        let outcome = self.reload_one();
        assert!(other.is_none_or(|other| other == outcome), "one edge reloads, the other does not");
        outcome
    }

    fn reload_one(&self) -> bool {
        let before = self.own_log().len();
        match &self.role {
            Role::Single => kill_process(self.pid(), Signal::HUP).expect("the broker can be signalled"),
            Role::First(rendezvous, _) => rendezvous.lead(|| self.signal(Signal::HUP)),
            Role::Second(rendezvous) => rendezvous.follow(),
        }
        let mut outcome = None;
        self.until("the reload's outcome in the log", || {
            let log = self.own_log();
            let new = &log[before..];
            if new.contains("the configuration was reloaded") {
                outcome = Some(true);
            } else if new.contains("the reload failed") {
                outcome = Some(false);
            }
            outcome.is_some()
        });
        outcome.expect("just seen")
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        match &self.role {
            Role::Second(rendezvous) => rendezvous.read_value("pid").parse().expect("a process id"),
            Role::Single | Role::First(..) => self.child.as_ref().expect("the broker runs").id(),
        }
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.id() as i32).expect("a process id")
    }

    /// Returns the log so far, followed by the second edge's log if there is one.
    pub fn log(&self) -> String {
        let other = self.edges.as_ref().map(|edges| edges.other.own_log());
        self.own_log() + &other.unwrap_or_default()
    }

    fn own_log(&self) -> String {
        std::fs::read_to_string(self.dir.join("broker.log")).unwrap_or_default()
    }

    /// Reads a file from the process's directory in `/proc`.
    pub fn proc(&self, file: &str) -> String {
        let path = format!("/proc/{}/{file}", self.pid().as_raw_nonzero());
        std::fs::read_to_string(path).expect("the broker runs")
    }

    /// Returns the resident memory in bytes.
    pub fn rss(&self) -> u64 {
        crate::usage::rss_of(self.id())
    }

    /// Returns the address of the default listener.
    pub fn address(&self) -> SocketAddr {
        self.at(PORT)
    }

    /// Returns the broker's address with `port`. In a two-edge run, calls alternate between the edges.
    pub fn at(&self, port: u16) -> SocketAddr {
        let other = self.edges.as_ref().and_then(Edges::turn);
        (other.map_or(self.ip, |other| other.ip), port).into()
    }

    /// Returns the broker's IP address, and the second edge's if there is one.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let other = self.edges.as_ref().map(|edges| edges.other.ip);
        [Some(self.ip), other].into_iter().flatten().map(IpAddr::from).collect()
    }

    /// Opens a TCP connection to the default listener.
    pub fn tcp(&self) -> TcpStream {
        let stream = TcpStream::connect_timeout(&self.address(), DEADLINE);
        let stream = stream.unwrap_or_else(|e| panic!("connect: {e}\n{}", self.log()));
        stream.set_nodelay(true).expect("TCP_NODELAY");
        stream
    }

    /// Sends a GET request to the admin endpoint. Returns the status and body, or `None` if there is no response. A
    /// request for `/metrics` has the token.
    pub fn http(&self, path: &str) -> Option<(u16, String)> {
        let authorization = format!("Authorization: Bearer {METRICS_TOKEN}\r\n");
        self.http_with(path, if path == "/metrics" { &authorization } else { "" })
    }

    /// Like [`Broker::http`], with only these extra `headers`, each of which must end with CRLF.
    pub fn http_with(&self, path: &str, headers: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect_timeout(&(self.admin_ip, ADMIN_PORT).into(), DEADLINE).ok()?;
        stream.set_read_timeout(Some(DEADLINE)).ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let status = response.split(' ').nth(1)?.parse().ok()?;
        let body = response.split_once("\r\n\r\n")?.1.to_owned();
        Some((status, body))
    }

    /// Returns the address of the admin endpoint.
    pub fn admin(&self) -> SocketAddr {
        (self.ip, ADMIN_PORT).into()
    }

    /// Returns the body of `/metrics`, from both edges in a two-edge run.
    fn metrics(&self) -> String {
        let (status, body) = self.http("/metrics").expect("the metrics endpoint answers");
        assert_eq!(status, 200, "{body}");
        body + &self.edges.as_ref().map(|edges| edges.other.metrics()).unwrap_or_default()
    }

    /// Returns the value of one series, or 0 if it is absent. `name` includes the labels as `/metrics` prints them.
    pub fn metric(&self, name: &str) -> f64 {
        let (body, value) =
            (self.metrics(), |l: &str| l.strip_prefix(name)?.strip_prefix(' ')?.trim().parse::<f64>().ok());
        body.lines().filter_map(value).sum()
    }

    /// Returns the sum of a metric over all its labels.
    pub fn metric_sum(&self, name: &str) -> f64 {
        let body = self.metrics();
        let lines = body.lines().filter_map(|l| l.strip_prefix(name));
        lines
            .filter(|l| l.starts_with(['{', ' ']))
            .filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// Returns the number of messages dropped for `reason`.
    pub fn dropped(&self, reason: &str) -> f64 {
        let body = self.metrics();
        let label = format!("reason=\"{reason}\"");
        let lines = body.lines().filter(|l| l.starts_with("mast_dropped_total{") && l.contains(&label));
        lines.filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Polls until `done` returns true. Panics after [`DEADLINE`], naming `what` it waited for.
    pub fn until(&self, what: &str, mut done: impl FnMut() -> bool) {
        let end = Instant::now() + DEADLINE;
        let mut poll_began = Instant::now();
        while !done() {
            assert!(Instant::now() < end, "timed out waiting for {what}:\n{}", self.log());
            // An expensive poll would otherwise take the CPU time that the broker needs to make progress.
            let pause = 2 * poll_began.elapsed();
            std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(200)));
            poll_began = Instant::now();
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        match &self.role {
            Role::First(..) if std::thread::panicking() => two_tenants::kill_second_process(),
            Role::First(rendezvous, _) => rendezvous.wait_until_left(),
            // A panicking second process does not sign off, so the first one waits for its exit status and fails.
            Role::Second(rendezvous) if !std::thread::panicking() => rendezvous.leave(),
            Role::Second(_) | Role::Single => {}
        }
        self.kill_process();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!("--- the broker's last log lines, newest first ---\n{}", tail.join("\n"));
        }
    }
}

//! Runs nats-server processes for a test, singly or as a cluster. Each gets its own address in 127.0.0.0/8, so that ports
//! are fixed and tests cannot collide.

use crate::broker::{fresh_ip, target_dir};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long to wait for a stream leader. It detects a hang, and is too generous to measure speed.
const DEADLINE: Duration = Duration::from_secs(60);

/// The server count for [`Servers::common`] that selects the model in [`crate::jetstream`] instead of nats-server.
pub const MODEL: usize = 0;

struct Server {
    ip: Ipv4Addr,
    child: Option<Child>,
}

/// One server or a cluster. Dropping it kills the processes.
pub struct Servers {
    dir: TempDir,
    servers: Mutex<Vec<Server>>,
}

/// The server's binary: `MAST_NATS_SERVER`, else what `tests/setup.sh` installed, else from the `PATH`.
#[must_use]
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("MAST_NATS_SERVER") {
        return PathBuf::from(path);
    }
    let installed = target_dir().join("real-clients/nats/bin/nats-server");
    if installed.exists() { installed } else { PathBuf::from("nats-server") }
}

impl Servers {
    /// Starts `count` servers.
    #[must_use]
    pub fn start(count: usize) -> Servers {
        Servers::configured(count, |_, _, text| text)
    }

    /// Starts servers after `edit` has changed each configuration, given a directory for files and the address.
    pub fn configured(count: usize, edit: impl Fn(&Path, Ipv4Addr, String) -> String) -> Servers {
        let dir = TempDir::new().expect("a directory");
        let servers = (0..count).map(|_| Server { ip: fresh_ip(), child: None }).collect();
        let servers = Servers { dir, servers: Mutex::new(servers) };
        for ix in 0..count {
            servers.configure(ix, &edit);
            servers.run(ix);
        }
        servers
    }

    /// Starts one server with JetStream disabled.
    #[must_use]
    pub fn without_jetstream() -> Servers {
        let dir = TempDir::new().expect("a directory");
        let server = Server { ip: fresh_ip(), child: None };
        std::fs::write(dir.path().join("0.conf"), format!("listen: \"{}:4222\"\n", server.ip))
            .expect("a file");
        let servers = Servers { dir, servers: Mutex::new(vec![server]) };
        servers.run(0);
        servers
    }

    /// Like [`Servers::start`], but shared by the tests that run at the same time.
    #[must_use]
    pub fn common(count: usize) -> Arc<Servers> {
        static RUNNING: Mutex<Vec<(usize, Weak<Servers>)>> = Mutex::new(Vec::new());
        if count == MODEL {
            let server = Server { ip: fresh_ip(), child: None };
            crate::jetstream::start(server.ip);
            return Arc::new(Servers {
                dir: TempDir::new().expect("a directory"),
                servers: Mutex::new(vec![server]),
            });
        }
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let known = running.iter().filter(|(n, _)| *n == count).find_map(|(_, servers)| servers.upgrade());
        known.unwrap_or_else(|| {
            let servers = Arc::new(Servers::start(count));
            running.push((count, Arc::downgrade(&servers)));
            servers
        })
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Server>> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn configure(&self, ix: usize, edit: impl Fn(&Path, Ipv4Addr, String) -> String) {
        let servers = self.lock();
        let ip = servers[ix].ip;
        let store = self.dir.path().join(format!("store-{ix}"));
        let mut text = format!(
            "server_name: n{ix}\nlisten: \"{ip}:4222\"\nmax_control_line: 8KB\n\
             jetstream {{ store_dir: \"{}\", max_memory_store: 256MB, max_file_store: 4GB }}\n",
            store.display()
        );
        if servers.len() > 1 {
            let routes: Vec<String> = servers.iter().map(|s| format!("\"nats://{}:6222\"", s.ip)).collect();
            text += &format!(
                "cluster {{ name: tests, listen: \"{ip}:6222\", routes: [{}] }}\n",
                routes.join(", ")
            );
        }
        std::fs::write(self.dir.path().join(format!("{ix}.conf")), edit(self.dir.path(), ip, text))
            .expect("a file");
    }

    /// Starts a server that was killed, or has never run.
    pub fn run(&self, ix: usize) {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.path().join(format!("{ix}.log")))
            .expect("a file");
        let child = Command::new(binary())
            .arg("-c")
            .arg(self.dir.path().join(format!("{ix}.conf")))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|e| panic!("nats-server: {e}; run tests/setup.sh first"));
        self.lock()[ix].child = Some(child);
    }

    /// The client URLs of the servers.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.lock().iter().map(|s| format!("nats://{}:4222", s.ip)).collect()
    }

    fn pid(&self, ix: usize) -> Pid {
        let servers = self.lock();
        let child = servers[ix].child.as_ref().expect("the server is running");
        Pid::from_raw(child.id() as i32).expect("a valid process ID")
    }

    /// Kills a server with signal 9.
    pub fn kill(&self, ix: usize) {
        let child = self.lock()[ix].child.take();
        if let Some(mut child) = child {
            child.kill().expect("the server can be killed");
            child.wait().expect("the server exits");
        }
    }

    /// Stops a server gracefully.
    pub fn stop(&self, ix: usize) {
        kill_process(self.pid(ix), Signal::TERM).expect("the server is running");
        let child = self.lock()[ix].child.take();
        child.expect("the server is running").wait().expect("the server exits");
    }

    /// Suspends a server with SIGSTOP. Its connections stay open.
    pub fn freeze(&self, ix: usize) {
        kill_process(self.pid(ix), Signal::STOP).expect("the server is running");
    }

    /// Puts a server into lame duck mode.
    pub fn lame_duck(&self, ix: usize) {
        kill_process(self.pid(ix), Signal::USR2).expect("the server is running");
    }

    /// The directory of the servers' files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Resumes a frozen server.
    pub fn thaw(&self, ix: usize) {
        kill_process(self.pid(ix), Signal::CONT).expect("the server is running");
    }

    /// Sends one request to `$JS.API.<verb>` on a server. Returns `None` if there is no response.
    #[must_use]
    pub fn ask(&self, ix: usize, verb: &str) -> Option<serde_json::Value> {
        self.tell(ix, verb, "")
    }

    /// Like [`Servers::ask`], with a request body.
    #[must_use]
    pub fn tell(&self, ix: usize, verb: &str, body: &str) -> Option<serde_json::Value> {
        let ip = self.lock()[ix].ip;
        let mut stream = TcpStream::connect((ip, 4222)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        let request = format!(
            "CONNECT {{\"verbose\":false}}\r\nSUB answer 1\r\nPUB $JS.API.{verb} answer {}\r\n{body}\r\n",
            body.len()
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut lines = BufReader::new(stream).lines();
        lines.by_ref().map_while(Result::ok).find(|line| line.starts_with("MSG answer"))?;
        serde_json::from_str(&lines.next()?.ok()?).ok()
    }

    /// Waits until a stream has a leader, and returns that server's index.
    #[must_use]
    pub fn leader(&self, stream: &str) -> usize {
        let started = Instant::now();
        loop {
            let count = self.lock().len();
            for ix in (0..count).filter(|ix| self.lock()[*ix].child.is_some()) {
                let info = self.ask(ix, &format!("STREAM.INFO.{stream}"));
                let name = info.as_ref().and_then(|i| i["cluster"]["leader"].as_str()?.strip_prefix('n'));
                if let Some(leader) = name.and_then(|n| n.parse().ok()) {
                    return leader;
                }
            }
            assert!(started.elapsed() < DEADLINE, "{stream} has no leader");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let count = self.lock().len();
        (0..count).for_each(|ix| self.kill(ix));
    }
}

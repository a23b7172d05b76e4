//! A Mosquitto process, as a bridge's peer or as the original of an import.

use crate::broker::{DEADLINE, PORT, fresh_ip};
use crate::{Client, Connect};
use rustix::process::{Pid, Signal, kill_process};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A Mosquitto process, killed on drop.
pub struct Mosquitto {
    dir: TempDir,
    ip: Ipv4Addr,
    child: Option<Child>,
}

impl Mosquitto {
    /// Writes mosquitto.conf with a listener followed by `options`, in which `{ip}` is replaced by its address. Does
    /// not start the process.
    pub fn prepared(options: &str) -> Mosquitto {
        let (dir, ip) = (tempfile::tempdir().expect("a directory"), fresh_ip());
        // Started as root, it would change to a user that cannot read the directory.
        let text = format!("user root\nlog_dest file log\nlistener {PORT} {ip}\n{options}\n");
        std::fs::write(dir.path().join("mosquitto.conf"), text.replace("{ip}", &ip.to_string()))
            .expect("a file");
        Mosquitto { dir, ip, child: None }
    }

    /// Like [`Mosquitto::prepared`], but also starts the process.
    pub fn with(options: &str) -> Mosquitto {
        let mut mosquitto = Mosquitto::prepared(options);
        mosquitto.launch();
        mosquitto
    }

    /// Returns the path of Debian's dynamic security plugin.
    pub fn dynamic_security() -> PathBuf {
        let dirs = std::fs::read_dir("/usr/lib").expect("/usr/lib").flatten().map(|entry| entry.path());
        let mut paths = dirs
            .chain(["/usr/lib".into(), "/usr/lib64".into()])
            .map(|dir| dir.join("mosquitto_dynamic_security.so"));
        paths.find(|path| path.exists()).expect("tests/setup.sh --all installs Mosquitto")
    }

    /// Returns the working directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the listener's IP address.
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.as_ref().expect("Mosquitto runs").id()
    }

    /// Starts Mosquitto and waits for its listener.
    pub fn launch(&mut self) {
        let child = Command::new("mosquitto").args(["-c", "mosquitto.conf"]).current_dir(self.dir()).spawn();
        let child = self.child.insert(child.expect("tests/setup.sh --all installs Mosquitto"));
        let end = Instant::now() + DEADLINE;
        while TcpStream::connect((self.ip, PORT)).is_err() {
            let running = child.try_wait().expect("a status").is_none() && Instant::now() < end;
            assert!(
                running,
                "Mosquitto does not start: {:?}",
                std::fs::read_to_string(self.dir.path().join("log"))
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Stops Mosquitto gracefully, so that it saves its database.
    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("Mosquitto runs");
        kill_process(Pid::from_child(&child), Signal::TERM).expect("a signal");
        assert!(child.wait().expect("a status").success());
    }

    /// Opens a TCP connection to the listener.
    pub fn tcp(&self) -> TcpStream {
        crate::ws::tcp((self.ip, PORT).into())
    }

    /// Connects a client.
    pub fn open(&self, connect: &Connect) -> Client {
        connect.open_on(self.tcp())
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).ok();
        }
    }
}

//! Test helpers: the built `mast` binary running in its own directory, and a raw MQTT client.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use mast_core::{
    codec::{
        Connect, FiltersBuf, Packet, Property, Props, PropsBuf, Publish, SubOptions, Subscribe, Version,
        Will, cut,
    },
    message::QoS,
};

/// How long a test waits for anything before it fails.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Only a request with `admin.token` gets the metrics of tenants.
const METRICS_TOKEN: &str = "metrics-token-for-tests";

pub struct Broker {
    child: Child,
    pub dir: PathBuf,
    pub port: u16,
    pub admin: u16,
    log: Arc<Mutex<String>>,
}

/// A port that was free a moment ago.
pub fn free_port() -> u16 {
    let socket = TcpListener::bind("127.0.0.1:0").expect("bind");
    socket.local_addr().expect("address").port()
}

/// A command that runs the binary in `dir` with a clean environment.
pub fn mast(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mast"));
    command.env_clear().env("HOME", dir).current_dir(dir);
    command
}

pub fn run(dir: &Path, arguments: &[&str]) -> Output {
    mast(dir).args(arguments).output().expect("the binary runs")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Broker {
    /// Starts a broker and waits until it is ready. `config` must not contain `[node]` or `[admin]`, which are added
    /// here.
    pub fn start(dir: &Path, config: &str) -> Broker {
        let admin = free_port();
        let file = dir.join("mast.toml");
        let text = format!(
            "[node]\ndata_dir = \"data\"\nshards = 2\n[admin]\nbind = [\"127.0.0.1:{admin}\"]\n{config}"
        );
        std::fs::write(&file, text).expect("write");
        let mut child = mast(dir)
            .args(["-c", "mast.toml", "--port", "0", "--log-level", "debug"])
            .env("MAST__ADMIN__TOKEN", METRICS_TOKEN)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let log = Arc::new(Mutex::new(String::new()));
        let lines = BufReader::new(child.stderr.take().expect("a pipe"));
        let (sender, ports) = std::sync::mpsc::channel();
        let collected = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                if line.contains("listening")
                    && let Some((_, address)) = line.split_once("\"address\":\"")
                    && let Some((address, _)) = address.split_once('"')
                    && let Some((_, port)) = address.rsplit_once(':')
                {
                    sender.send(port.parse::<u16>().unwrap_or_default()).unwrap_or_default();
                }
                let mut log = collected.lock().expect("the log");
                log.push_str(&line);
                log.push('\n');
            }
        });
        let port = ports.recv_timeout(TEST_TIMEOUT);
        let broker = Broker { child, dir: dir.to_owned(), port: port.unwrap_or_default(), admin, log };
        assert!(broker.port != 0, "{}", broker.log());
        broker.until("ready", || broker.get("/readyz").starts_with("HTTP/1.1 200"));
        broker
    }

    /// Writes another configuration and reloads it.
    pub fn reload(&self, config: &str) {
        let admin = self.admin;
        let text = format!(
            "[node]\ndata_dir = \"data\"\nshards = 2\n[admin]\nbind = [\"127.0.0.1:{admin}\"]\n{config}"
        );
        std::fs::write(self.dir.join("new"), text).expect("write");
        std::fs::rename(self.dir.join("new"), self.dir.join("mast.toml")).expect("rename");
        self.signal(rustix::process::Signal::HUP);
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), signal)
            .expect("a signal");
    }

    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().expect("the broker ends")
    }

    pub fn log(&self) -> String {
        self.log.lock().expect("the log").clone()
    }

    /// Polls until `condition` is true. On timeout, panics with `what` and the broker's log.
    pub fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        for _ in 0..TEST_TIMEOUT.as_millis() / 20 {
            if condition() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("timed out waiting for: {what}\n{}", self.log());
    }

    /// Sends a GET request to the admin endpoint. Returns the raw response with its headers, or an empty string on
    /// failure.
    pub fn get(&self, path: &str) -> String {
        let Ok(mut socket) = TcpStream::connect(("127.0.0.1", self.admin)) else { return String::new() };
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {METRICS_TOKEN}\r\nConnection: close\r\n\r\n"
        );
        let mut response = String::new();
        let done = socket.write_all(request.as_bytes()).and_then(|()| socket.read_to_string(&mut response));
        if done.is_ok() { response } else { String::new() }
    }

    /// The value of a metric, given its name and labels; 0 if it is absent.
    pub fn metric(&self, name: &str) -> f64 {
        let text = self.get("/metrics");
        let line = text.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|v| v.parse().ok()).unwrap_or_default()
    }

    pub fn client(&self) -> Client {
        Client::to(self.port)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}

/// The fields of a CONNECT packet that tests vary.
#[derive(Clone, Default)]
pub struct ConnectOptions<'a> {
    pub v3: bool,
    pub id: &'a str,
    pub keep_session: bool,
    pub keep_alive: u16,
    pub user: Option<&'a str>,
    pub will: Option<&'a [u8]>,
}

pub struct Client {
    pub socket: TcpStream,
    input: Vec<u8>,
    version: Version,
}

impl Client {
    pub fn to(port: u16) -> Client {
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("timeout");
        Client { socket, input: Vec::new(), version: Version::V5 }
    }

    pub fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        packet.encode(self.version, &mut bytes).expect("encode");
        // Ignore errors: the broker may have closed the connection, and the test then reads its last packets.
        self.socket.write_all(&bytes).unwrap_or_default();
    }

    /// Sends CONNECT and returns the bytes of the response packet.
    pub fn connect(&mut self, options: &ConnectOptions<'_>) -> Vec<u8> {
        self.version = if options.v3 { Version::V311 } else { Version::V5 };
        let mut props = PropsBuf::new();
        if options.keep_session && !options.v3 {
            props.push(&Property::SessionExpiry(1000)).expect("fits");
        }
        let will = options.will.map(|payload| Will {
            qos: QoS::AtMostOnce,
            retain: false,
            props: Props::EMPTY,
            topic: "will",
            payload,
        });
        self.send(&Packet::Connect(Connect {
            version: self.version,
            bridge: false,
            clean_start: !options.keep_session,
            keep_alive: options.keep_alive,
            props: props.as_props(),
            client_id: options.id,
            will,
            username: options.user,
            password: None,
        }));
        self.packet().unwrap_or_default()
    }

    /// Sends CONNECT and returns the CONNACK reason code, or 256 if there was no CONNACK.
    pub fn connack(&mut self, options: &ConnectOptions<'_>) -> u16 {
        let bytes = self.connect(options);
        if bytes.first() == Some(&0x20) { bytes.get(3).map_or(256, |c| u16::from(*c)) } else { 256 }
    }

    pub fn subscribe(&mut self, filter: &str, qos: QoS) {
        let mut filters = FiltersBuf::new();
        filters.push(filter, SubOptions::new(qos)).expect("fits");
        let filters = filters.as_filters();
        self.send(&Packet::Subscribe(Subscribe { packet_id: 1, props: Props::EMPTY, filters }));
        let response = self.packet().expect("SUBACK");
        assert_eq!(response.first(), Some(&0x90), "{response:x?}");
    }

    pub fn publish(&mut self, topic: &str, payload: &[u8], qos: QoS) {
        let packet_id = if qos == QoS::AtMostOnce { 0 } else { 7 };
        let props = Props::EMPTY;
        self.send(&Packet::Publish(Publish {
            dup: false,
            qos,
            retain: false,
            topic,
            packet_id,
            props,
            payload,
        }));
    }

    /// Reads the next complete packet; `None` at the end of the stream.
    pub fn packet(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(frame) = cut(&self.input, u32::MAX).expect("a packet") {
                let total = frame.total;
                return Some(self.input.drain(..total).collect());
            }
            let mut block = [0; 4096];
            match self.socket.read(&mut block) {
                Ok(0) => return None,
                Ok(n) => self.input.extend_from_slice(&block[..n]),
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {
                    panic!("timed out waiting for a packet")
                }
                Err(_) => return None,
            }
        }
    }

    pub fn half_close(&self) {
        self.socket.shutdown(Shutdown::Write).expect("shutdown");
    }
}

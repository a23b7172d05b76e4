//! An S3 server, `rclone serve s3`, behind a proxy that can fail requests as Amazon's does.

use crate::Broker;
use crate::broker::{DEADLINE, fresh_ip};
use crate::line_process::installed;
use mast_base::sync::lock;
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The server's access key.
pub const KEY_ID: &str = "AKIDOFTHETEST";
/// Its secret.
pub const SECRET: &str = "the-secret/of+the-test";

/// What the proxy does with a request.
pub enum Fault {
    /// Passes it on.
    None,
    /// Responds with this status and body instead of the server.
    Respond(u16, String),
    /// Passes it on, and closes the connection in the middle of the response.
    CutResponse,
    /// Passes it on, and changes the last byte of the response.
    DamageResponse,
}

impl Fault {
    /// An error response. `more` are further XML elements.
    pub fn error(status: u16, code: &str, more: &str) -> Fault {
        Fault::Respond(status, format!("<?xml version=\"1.0\"?>\n  <Error><Code>{code}</Code>{more}</Error>"))
    }
}

/// Receives each request line.
type Rule = Arc<dyn Fn(&str) -> Fault + Send + Sync>;

struct Proxy {
    server: SocketAddr,
    rule: Mutex<Rule>,
    requests: Mutex<Vec<String>>,
}

impl Proxy {
    /// Serves one request.
    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let mut input = BufReader::new(&client);
        let head: Vec<String> =
            (&mut input).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let Some(line) = head.first() else { return Ok(()) };
        let length = head.iter().find_map(|header| header.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        input.read_exact(&mut body)?;
        lock(&self.requests).push(line.clone());
        let rule = Arc::clone(&lock(&self.rule));
        let fault = rule(line);
        if let Fault::Respond(status, body) = fault {
            return write!(
                client,
                "HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
        }
        let mut server = TcpStream::connect(self.server)?;
        server.write_all(format!("{}\r\nconnection: close\r\n\r\n", head.join("\r\n")).as_bytes())?;
        server.write_all(&body)?;
        let mut response = Vec::new();
        server.read_to_end(&mut response)?;
        match (fault, response.last_mut()) {
            (Fault::DamageResponse, Some(last)) => *last ^= 1,
            (Fault::CutResponse, _) => response.truncate(response.len().saturating_sub(20)),
            _ => {}
        }
        client.write_all(&response)
    }
}

/// A server with the bucket `backups`, killed on drop.
pub struct S3 {
    dir: TempDir,
    child: Child,
    endpoint: SocketAddr,
    proxy: Arc<Proxy>,
}

impl S3 {
    /// Starts a server with an empty bucket.
    pub fn start() -> S3 {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("backups")).expect("a bucket");
        let server = SocketAddr::from((fresh_ip(), 19000));
        let child = Command::new(installed("rclone/bin/rclone"))
            .args(["serve", "s3", "--config", "", "--dir-cache-time", "0s", "--addr", &server.to_string()])
            .args(["--auth-key", &format!("{KEY_ID},{SECRET}")])
            .arg(dir.path())
            .stderr(Stdio::null())
            .spawn()
            .expect("rclone starts");
        let listener = TcpListener::bind((server.ip(), 0)).expect("a free port");
        let proxy = Arc::new(Proxy {
            server,
            rule: Mutex::new(Arc::new(|_| Fault::None)),
            requests: Mutex::default(),
        });
        let s3 = S3 { dir, child, endpoint: listener.local_addr().expect("an address"), proxy };
        let proxy = Arc::downgrade(&s3.proxy);
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Some(proxy) = proxy.upgrade() else { return };
                std::thread::spawn(move || proxy.serve(client));
            }
        });
        let end = Instant::now() + DEADLINE;
        while TcpStream::connect(server).is_err() {
            assert!(Instant::now() < end, "rclone does not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        s3
    }

    fn variables(&self) -> [(&'static str, String); 5] {
        [
            ("AWS_ENDPOINT_URL_S3", format!("http://{}", self.endpoint)),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
            ("AWS_SESSION_TOKEN", String::new()),
        ]
    }

    /// Points a broker at this server, from its next start on.
    pub fn configure(&self, broker: &mut Broker) {
        for (name, value) in self.variables() {
            broker.env(name, &value);
        }
    }

    /// Points a shell script at this server.
    pub fn script(&self, script: &str) -> String {
        String::from_iter(self.variables().map(|(name, value)| format!("export {name}='{value}'; "))) + script
    }

    /// Decides the fault of each following request from its request line.
    pub fn set_rule(&self, rule: impl Fn(&str) -> Fault + Send + Sync + 'static) {
        *lock(&self.proxy.rule) = Arc::new(rule);
    }

    /// The request lines so far.
    pub fn requests(&self) -> Vec<String> {
        lock(&self.proxy.requests).clone()
    }

    /// The file or directory that holds a key of the bucket.
    pub fn path(&self, key: &str) -> PathBuf {
        self.dir.path().join("backups").join(key)
    }

    /// The names of the objects under a prefix.
    pub fn names(&self, prefix: &str) -> BTreeSet<String> {
        let entries = self.path(prefix).read_dir().into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

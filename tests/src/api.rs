//! A minimal client for the admin API: JSON over HTTP, with one connection per request.

use crate::broker::{Broker, DEADLINE, binary};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

/// An admin endpoint and the token to send to it.
#[derive(Clone, Debug)]
pub struct Api {
    address: SocketAddr,
    token: String,
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and headers, in lower case.
    pub headers: String,
    /// The first `Set-Cookie` value.
    pub cookie: Option<String>,
    pub text: String,
}

impl Response {
    /// Parses the body. Returns null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    /// Returns the `code` field of an error response.
    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    /// Asserts a 2xx status and returns the body.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.json()
    }

    /// Asserts that this is an error with `status` and `code`, and that it has a message and a hint.
    #[track_caller]
    pub fn is(&self, status: u16, code: &str) {
        assert_eq!((self.status, self.code().as_str()), (status, code), "{self:?}");
        let body = self.json();
        assert!(!body["message"].as_str().unwrap_or_default().is_empty(), "{self:?}");
        assert!(!body["hint"].as_str().unwrap_or_default().is_empty(), "{self:?}");
    }

    /// Asserts a 2xx status and returns `field` of each item in a list response.
    #[track_caller]
    pub fn items(&self, field: &str) -> Vec<String> {
        let body = self.ok();
        let items = body["items"].as_array().unwrap_or_else(|| panic!("no items: {self:?}"));
        items.iter().map(|item| item[field].as_str().unwrap_or_default().to_owned()).collect()
    }
}

impl Api {
    /// Creates a client with the broker's bootstrap token.
    pub fn bootstrap(broker: &Broker) -> Api {
        let file = broker.data_dir().join("bootstrap-token");
        let token = std::fs::read_to_string(file).expect("the bootstrap token file");
        Api::at(broker, token.trim())
    }

    /// Creates a client for `broker` with the given token.
    pub fn at(broker: &Broker, token: &str) -> Api {
        Api { address: broker.admin(), token: token.to_owned() }
    }

    /// Returns a client for the same endpoint with another token. An empty token sends no `Authorization` header.
    pub fn with(&self, token: &str) -> Api {
        Api { address: self.address, token: token.to_owned() }
    }

    /// Returns the token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Creates a token for `tenant` and returns a client that uses it.
    pub fn for_tenant(&self, tenant: &str) -> Api {
        let created = self.post("/api/v1/tokens", &serde_json::json!({ "tenant": tenant })).ok();
        self.with(created["token"].as_str().expect("a token"))
    }

    /// Runs a `mast` command with this token and `input` on stdin. Returns whether it succeeded, its stdout and its
    /// stderr.
    pub fn command(&self, args: &[&str], input: &str) -> (bool, String, String) {
        let mut child = Command::new(binary())
            .args(args)
            .args(["--address", &self.address.to_string()])
            .env("MAST_TOKEN", &self.token)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("mast runs");
        child.stdin.take().expect("stdin").write_all(input.as_bytes()).expect("input");
        let output = child.wait_with_output().expect("mast exits");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    }

    /// Runs a `mast` command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> String {
        let (success, out, err) = self.command(args, "");
        assert!(success, "{args:?}: {err}");
        out
    }

    /// Sends a request with extra `headers`, each of which must end with CRLF.
    pub fn send(&self, method: &str, path: &str, headers: &str, body: &[u8]) -> Response {
        let mut stream = TcpStream::connect_timeout(&self.address, DEADLINE).expect("connect");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        let token = match self.token.as_str() {
            "" => String::new(),
            token => format!("Authorization: Bearer {token}\r\n"),
        };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nContent-Length: {}\r\n{token}{headers}\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).expect("send");
        stream.write_all(body).expect("send");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).expect("a response");
        let response = String::from_utf8_lossy(&response).into_owned();
        let (head, text) =
            response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response:?}"));
        let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).expect("a status");
        Response {
            status,
            headers: head.to_lowercase(),
            cookie: head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).map(str::to_owned),
            text: text.to_owned(),
        }
    }

    pub fn get(&self, path: &str) -> Response {
        self.send("GET", path, "", b"")
    }

    pub fn post(&self, path: &str, body: &Value) -> Response {
        self.send("POST", path, "", body.to_string().as_bytes())
    }

    pub fn patch(&self, path: &str, body: &Value) -> Response {
        self.send("PATCH", path, "", body.to_string().as_bytes())
    }

    pub fn put(&self, path: &str, body: &Value) -> Response {
        self.send("PUT", path, "", body.to_string().as_bytes())
    }

    /// Like [`Api::put`] for a change that must be refused at first. It then confirms the consequences.
    #[track_caller]
    pub fn put_confirmed(&self, path: &str, body: &Value) -> Response {
        let refusal = self.put(path, body);
        refusal.is(409, "needs_confirmation");
        let problem = refusal.json();
        let confirmation = problem["consequences"]["confirmation"].as_str().expect("a confirmation");
        self.send("PUT", path, &format!("Mast-Confirm: {confirmation}\r\n"), body.to_string().as_bytes())
    }

    pub fn delete(&self, path: &str) -> Response {
        self.send("DELETE", path, "", b"")
    }
}

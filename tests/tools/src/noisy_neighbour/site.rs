//! The node or cluster under test.

use mast_tests::Api;
use mast_tests::broker::{Broker, PORT, fresh_ip};
use mast_tests::cluster::{apis, core_config, member};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub(super) const BUDGET_MIB: f64 = 256.0;
pub(super) const QUIET_PORT: u16 = PORT + 1;
/// The quiet tenant's users are `user0` and so on. Each logs in once, so that no login is answered from a cache.
pub(super) const QUIET_USERS: usize = 2000;
pub(super) const PASSWORD: &str = "secret";
/// [`PASSWORD`] as Mosquitto hashes it.
pub(super) const PASSWORD_HASH: &str = "$7$101$AQIDBAUGBwgJCgsM$ElKF/yT2lAwrOIqDbqwyDkdEWWjEv9xNCPp7zaw7NgKePlIs4CqOpY89+U/jSu9Z0ymojy1xkdWS2VfMzvRKZw==";
pub(super) const SCARCE_FILES: u32 = 1024;

/// Where an abuse runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// A single node.
    Node,
    /// One core and two edges. Both tenants use the first edge, and the quiet tenant's subscriber uses the second.
    Cluster,
}

/// A resource that is made small, so that an abuse can exhaust it in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scarce {
    Nothing,
    Storage,
    Files,
}

pub(super) struct Site {
    /// The single node, or the edges.
    edges: Vec<Broker>,
    _core: Option<Broker>,
    pub noisy_token: String,
    pub quiet_token: String,
}

fn config(name: &str, more: &str) -> String {
    format!(
        "[node]\nname = '{name}'\nshards = 8\n[limits]\nmemory_budget = '{BUDGET_MIB}MiB'\n\
         [connectors]\nallow = ['127.0.0.0/8']\n[tenant.noisy]\n[tenant.quiet]\npassword_file = '{{dir}}/users'\n\
         [listener.main]\nbind = ['{{ip}}']\nport = {PORT}\ntenant = 'noisy'\nallow_anonymous = true\n\
         [listener.quiet]\nbind = ['{{ip}}']\nport = {QUIET_PORT}\ntenant = 'quiet'\n{more}"
    )
}

impl Site {
    pub fn start(layout: Layout, scarce: Scarce) -> Site {
        let if_scarce = |text| if scarce == Scarce::Storage { text } else { "" };
        let (mut edges, mut core) = match layout {
            Layout::Node => {
                let node = Broker::prepared();
                node.configure(&config(
                    "node",
                    if_scarce("[store]\nmax_bytes = '64MiB'\nsegment_size = '16MiB'"),
                ));
                (vec![node], None)
            }
            Layout::Cluster => {
                let ip = fresh_ip();
                let edge = |n: u16| {
                    let role =
                        format!("[cluster]\nrole = \"edge\"\njoin = ['{ip}:7421']\nclient_port = 432{n}");
                    member(&config(&format!("edge{n}"), &role), ip)
                };
                let core = format!("{}\n{}", core_config(1, 1, ip), if_scarce("max_bytes = '64MiB'"));
                (vec![edge(1), edge(2)], Some(member(&core, ip)))
            }
        };
        for edge in &mut edges {
            edge.write(
                "users",
                &String::from_iter((0..QUIET_USERS).map(|n| format!("user{n}:{PASSWORD_HASH}\n"))),
            );
            if scarce == Scarce::Files {
                edge.limit_files(SCARCE_FILES);
            }
        }
        core.iter_mut().chain(&mut edges).for_each(Broker::spawn);
        core.iter_mut().chain(&mut edges).for_each(Broker::wait_ready);
        let [api, _]: [Api; 2] = apis([&edges[0], &edges[edges.len() - 1]]);
        edges[0].until("the bootstrap token", || api.get("/api/v1/tenants").status == 200);
        let [noisy_token, quiet_token] =
            ["noisy", "quiet"].map(|name| api.for_tenant(name).token().to_owned());
        Site { edges, _core: core, noisy_token, quiet_token }
    }

    /// The node that both tenants use.
    pub fn shared(&self) -> &Broker {
        &self.edges[0]
    }

    /// The node of the quiet tenant's subscriber.
    pub fn far(&self) -> &Broker {
        &self.edges[self.edges.len() - 1]
    }

    /// The highest resident memory that a node with clients has had. Infinite if one has died.
    pub fn peak_mib(&self) -> f64 {
        let peak = |edge: &Broker| {
            let status = edge.proc("status");
            status
                .lines()
                .find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok())
        };
        self.edges.iter().map(|edge| peak(edge).unwrap_or(f64::INFINITY) / 1024.0).fold(0.0, f64::max)
    }

    pub fn kill_edges(&self) {
        self.edges.iter().for_each(|edge| edge.signal(Signal::KILL));
    }
}

/// Sends an HTTP request such as `GET /livez`, and returns the response's status.
pub(super) fn http_status(mut stream: TcpStream, request: &str, token: &str, body: &str) -> Option<u16> {
    let text = format!(
        "{request} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut start = [0; 12];
    stream.write_all(text.as_bytes()).and_then(|()| stream.read_exact(&mut start)).ok()?;
    std::io::copy(&mut stream, &mut std::io::sink()).unwrap_or_default();
    std::str::from_utf8(&start[9..]).ok()?.parse().ok()
}

/// Reads one MQTT packet, and returns its first byte and its body.
pub(super) fn read_packet(stream: &mut impl Read) -> Option<(u8, Vec<u8>)> {
    let mut byte = || {
        let mut byte = [0];
        stream.read_exact(&mut byte).ok().map(|()| byte[0])
    };
    let (first, mut length) = (byte()?, 0);
    for shift in [0, 7, 14, 21] {
        let digit = byte()?;
        length |= usize::from(digit & 0x7F) << shift;
        if digit < 0x80 {
            break;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).ok().map(|()| (first, body))
}

/// Connects from `source`, or from the default address. Reads and writes fail after `timeout`.
pub(super) fn open(source: Option<SocketAddr>, address: SocketAddr, timeout: Duration) -> Option<TcpStream> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).ok()?;
    source.map_or(Ok(()), |source| socket.bind(&source.into())).ok()?;
    socket.connect_timeout(&address.into(), timeout).ok()?;
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true).ok()?;
    stream.set_read_timeout(Some(timeout)).and_then(|()| stream.set_write_timeout(Some(timeout))).ok()?;
    Some(stream)
}

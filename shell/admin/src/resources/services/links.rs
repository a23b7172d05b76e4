//! The internal connections of one relay. Each has its own waker, so that idle tenants cost nothing.

use crate::Admin;
use futures_util::task::AtomicWaker;
use mast_base::sync::lock;
use mast_core::connector::relay::{Action, LinkId, Relay};
use mast_core::identity::{Claims, ClientType, Identity, SERVICE_USER_PREFIX};
use mast_core::time::Mono;
use mast_net::listen::socket::{ReadOutcome, Stream};
use mast_runtime::accept::local::{self, MemorySocket};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

/// Shown as the address of these connections.
const SOURCE: &str = "service";
/// What a tenant can leave in a link's socket, where no limit counts it.
const UNREAD_BYTES: usize = 16 << 10;

/// The links that have to be polled, and the task that does it.
#[derive(Default)]
struct Woken {
    links: Mutex<BTreeSet<LinkId>>,
    task: AtomicWaker,
}

struct LinkWaker {
    link: LinkId,
    woken: Arc<Woken>,
}

impl Wake for LinkWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.woken.links).insert(self.link);
        self.woken.task.wake();
    }
}

struct Link {
    socket: MemorySocket,
    waker: Waker,
}

impl Link {
    /// Writes and reads until the socket or the relay has no more. Fails once the tenant has closed the connection.
    fn transfer(&self, id: LinkId, relay: &mut Relay, buffer: &mut [u8], now: Mono) -> io::Result<()> {
        let cx = &mut Context::from_waker(&self.waker);
        while !relay.link_output(id).is_empty() && self.socket.poll_writable(cx).is_ready() {
            // After a failure, the input still holds the tenant's last packets, and then its end.
            let unwritten = relay.link_output(id);
            let count = self.socket.write(&[IoSlice::new(unwritten)]).unwrap_or(unwritten.len());
            relay.link_wrote(id, count);
        }
        loop {
            let room = relay.link_room(id).min(buffer.len());
            if room == 0 || self.socket.poll_readable(cx).is_pending() {
                return Ok(());
            }
            match self.socket.read(&mut buffer[..room])? {
                ReadOutcome::Bytes(count) | ReadOutcome::Last(count) => {
                    relay.link_received(now, id, &buffer[..count])
                }
                ReadOutcome::Nothing => {}
                ReadOutcome::End => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }
}

pub(super) struct Links {
    user: Box<str>,
    claims: Claims,
    all: BTreeMap<LinkId, Link>,
    woken: Arc<Woken>,
}

impl Links {
    /// A service is a superuser of its tenants, so only the node rules apply.
    pub fn new(service: &str, source: Option<std::net::IpAddr>) -> Links {
        let claims = Claims { superuser: true, source, ..Claims::default() };
        Links {
            user: format!("{SERVICE_USER_PREFIX}{service}").into(),
            claims: claims.with_client_type(Some(ClientType::Application)),
            all: BTreeMap::new(),
            woken: Arc::default(),
        }
    }

    fn transfer(&self, id: LinkId, relay: &mut Relay, buffer: &mut [u8], now: Mono) {
        if self.all.get(&id).is_some_and(|link| link.transfer(id, relay, buffer, now).is_err()) {
            relay.link_closed(now, id);
        }
    }

    /// Polls the links whose tenants have done something. The next one that does wakes the task of `cx`.
    pub fn poll_woken(&self, cx: &Context<'_>, relay: &mut Relay, buffer: &mut [u8], now: Mono) {
        self.woken.task.register(cx.waker());
        let woken = std::mem::take(&mut *lock(&self.woken.links));
        for id in woken {
            self.transfer(id, relay, buffer, now);
        }
    }

    /// Runs the relay's actions. Returns whether there were any.
    pub fn run_actions(&mut self, admin: &Admin, relay: &mut Relay, buffer: &mut [u8], now: Mono) -> bool {
        let actions = relay.take_actions();
        let has_actions = !actions.is_empty();
        for action in actions {
            match action {
                Action::Open { link, tenant, connect } => {
                    let identity = Identity {
                        claims: self.claims.clone(),
                        ..Identity::new(tenant, Some(self.user.clone()))
                    };
                    let Ok(socket) = local::attach(admin.control.acceptor(), identity, &connect, SOURCE)
                    else {
                        relay.link_closed(now, link);
                        continue;
                    };
                    socket.limit_input(UNREAD_BYTES);
                    let waker = Waker::from(Arc::new(LinkWaker { link, woken: Arc::clone(&self.woken) }));
                    self.all.insert(link, Link { socket, waker });
                    self.transfer(link, relay, buffer, now);
                }
                Action::Poll(link) => self.transfer(link, relay, buffer, now),
                Action::Close(link) => drop(self.all.remove(&link)),
            }
        }
        has_actions
    }
}

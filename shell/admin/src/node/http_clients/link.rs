//! The task that moves the bytes of one hidden connection. A [`Protocol`] decides what they are.

use crate::Admin;
use bytes::{Bytes, BytesMut};
use mast_base::task;
use mast_config::Config;
use mast_core::codec::{self, Disconnect, Packet, Props, Reason};
use mast_core::connector::Session;
use mast_core::identity::{HTTP_CLIENT_PREFIX, Identity};
use mast_runtime::accept::local::{self, MemorySocket};
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};

/// Shown as the address of these connections.
const SOURCE: &str = "admin API";
/// Further jobs wait in their requests, which take turns.
const QUEUED_JOBS: usize = 32;
/// No job starts while this much is unwritten.
const UNWRITTEN_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const TIDY_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one connection. It is dropped with the connection, which ends the jobs that it holds.
pub(super) trait Protocol: Send + 'static {
    type Job: Send + 'static;

    fn new(config: &Config) -> Self;
    /// Ends a job for which no connection could be opened.
    fn refuse(job: Self::Job, reason: Reason);
    fn has_room(&self) -> bool;
    /// Whether it holds nothing for any job.
    fn is_idle(&self) -> bool;
    fn start(&mut self, job: Self::Job, out: &mut Vec<u8>);
    /// `packet` is the decoded form of `bytes`.
    fn receive(&mut self, packet: &Packet<'_>, bytes: &Bytes, out: &mut Vec<u8>);
    /// The broker has closed the connection.
    fn end(&mut self, _reason: Reason) {}
    /// Follows each series of the other calls.
    fn flush(&mut self, _out: &mut Vec<u8>) {}
    /// Called once a second unless it is idle.
    fn tidy(&mut self, _out: &mut Vec<u8>) {}
}

/// Appends a packet whose fields are known to be valid.
pub(super) fn put(packet: &Packet<'_>, out: &mut Vec<u8>) {
    let bytes = local::encode(packet);
    debug_assert!(bytes.is_ok());
    out.extend(bytes.unwrap_or_default());
}

/// Starts the task. It ends once the result is dropped.
pub(super) fn spawn<P: Protocol>(admin: Weak<Admin>, identity: Identity) -> mpsc::Sender<P::Job> {
    let (sender, mut jobs) = mpsc::channel::<P::Job>(QUEUED_JOBS);
    task::spawn(async move {
        while let Some(first) = jobs.recv().await {
            match Link::<P>::open(&admin, &identity).await {
                Ok(link) => link.serve(first, &mut jobs).await,
                Err(reason) => {
                    P::refuse(first, reason);
                    for _ in 0..jobs.len() {
                        if let Ok(job) = jobs.try_recv() {
                            P::refuse(job, reason);
                        }
                    }
                }
            }
        }
    });
    sender
}

struct Link<P> {
    protocol: P,
    socket: MemorySocket,
    received: BytesMut,
    unwritten: Vec<u8>,
}

impl<P: Protocol> Link<P> {
    fn attach(admin: &Admin, identity: &Identity) -> Result<Link<P>, Reason> {
        let random = mast_base::entropy::entropy().map_err(|_| Reason::SERVER_UNAVAILABLE)?;
        let client_id = format!("{HTTP_CLIENT_PREFIX}console-{random:016x}");
        let connect = Session::connect_packet(&client_id, u16::MAX, true);
        let socket = local::attach(admin.control.acceptor(), identity.clone(), &connect, SOURCE)
            .map_err(|_| Reason::SERVER_BUSY)?;
        let protocol = P::new(&admin.control.config());
        Ok(Link { protocol, socket, received: BytesMut::new(), unwritten: Vec::new() })
    }

    async fn open(admin: &Weak<Admin>, identity: &Identity) -> Result<Link<P>, Reason> {
        let mut link = Link::<P>::attach(&*admin.upgrade().ok_or(Reason::SERVER_UNAVAILABLE)?, identity)?;
        let code = timeout(CONNECT_TIMEOUT, link.connack()).await.ok().flatten();
        match code.unwrap_or(Reason::SERVER_UNAVAILABLE) {
            Reason::SUCCESS => Ok(link),
            refusal => Err(refusal),
        }
    }

    async fn connack(&mut self) -> Option<Reason> {
        loop {
            if let Some(bytes) = self.next_packet() {
                let Packet::ConnAck(ack) = local::decode(&bytes)? else { return None };
                return Some(ack.code);
            }
            if self.socket.receive(&mut self.received, READ_BYTES).await == 0 {
                return None;
            }
        }
    }

    fn next_packet(&mut self) -> Option<Bytes> {
        let total = codec::cut(&self.received, u32::MAX).ok()??.total;
        let packet = self.received.split_to(total).freeze();
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        Some(packet)
    }

    fn has_room(&self) -> bool {
        self.unwritten.len() < UNWRITTEN_BYTES && self.protocol.has_room()
    }

    /// Returns when the connection is lost, or no longer needed.
    async fn serve(mut self, first: P::Job, jobs: &mut mpsc::Receiver<P::Job>) {
        let mut ticks = tokio::time::interval(TIDY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.protocol.start(first, &mut self.unwritten);
        loop {
            while let Some(bytes) = self.next_packet() {
                match local::decode(&bytes) {
                    Some(Packet::Disconnect(end)) => return self.protocol.end(end.reason),
                    None => return,
                    Some(packet) => self.protocol.receive(&packet, &bytes, &mut self.unwritten),
                }
            }
            while self.has_room()
                && let Ok(job) = jobs.try_recv()
            {
                self.protocol.start(job, &mut self.unwritten);
            }
            self.protocol.flush(&mut self.unwritten);
            let has_room = self.has_room();
            let has_output = !self.unwritten.is_empty();
            let is_busy = !self.protocol.is_idle();
            tokio::select! {
                count = self.socket.receive(&mut self.received, READ_BYTES) => {
                    if count == 0 {
                        return;
                    }
                }
                written = self.socket.send(&self.unwritten), if has_output => {
                    // After a failure, the shard's last responses can still be read.
                    let count = written.unwrap_or(self.unwritten.len());
                    self.unwritten = self.unwritten.split_off(count);
                }
                job = jobs.recv(), if has_room => match job {
                    Some(job) => self.protocol.start(job, &mut self.unwritten),
                    None => break,
                },
                _ = ticks.tick(), if is_busy => {
                    if jobs.is_closed() {
                        break;
                    }
                    self.protocol.tidy(&mut self.unwritten);
                }
            }
        }
        let end = Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY });
        put(&end, &mut self.unwritten);
        drop(timeout(DISCONNECT_TIMEOUT, self.socket.send_all(&self.unwritten)).await);
    }
}

//! The task on a client's host: it executes the test's commands, sends keep-alive pings, and reconnects after losing
//! its connection. The MQTT logic is the simulator's model client, whose state survives a crash of the host.

use super::broker::PORT;
use super::shared::{Command, Shared, now};
use super::stream::SimStream;
use mast_net::listen::socket::{ReadOutcome, Stream};
use mast_sim::client::{Client, Ctx, Queued};
use mast_sim::draw::Draw;
use mast_sim::facts::{End, Fact};
use mast_sim::scenario::{Op, WillSpec};
use std::future::poll_fn;
use std::io::{ErrorKind, IoSlice};
use std::task::{Context, Poll};
use std::time::Duration;
use turmoil::net::TcpStream;

/// Timeout for the TCP connection attempt, and for the broker's response to CONNECT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A TCP connection to the broker. Times are in µs.
struct Connection {
    stream: SimStream,
    out: Vec<u8>,
    opened_at: u64,
    /// When bytes were last received from the broker.
    last_received_at: u64,
    ping_at: u64,
}

struct ClientHost {
    book: Shared,
    index: usize,
    conn: Option<Connection>,
    /// The previous connection after a takeover. It is kept open but no longer read.
    previous_conn: Option<Connection>,
    draw: Draw,
    reconnect_at: Option<u64>,
}

enum Event {
    Command(Command),
    Received(Vec<u8>),
    Closed,
    Timer,
}

/// Runs a client until its host stops.
pub async fn run_client(book: Shared, index: usize, draw: Draw) -> turmoil::Result {
    let mut host = ClientHost { book, index, conn: None, previous_conn: None, draw, reconnect_at: None };
    if host.client(|client| client.gone) {
        return Ok(());
    }
    // A client that had connected before its host crashed reconnects by itself.
    if host.book.borrow().facts.iter().any(|(_, fact)| is_connect_of(fact, index)) {
        host.schedule_reconnect();
    }
    loop {
        match host.next_event().await {
            Event::Command(Command::Do(op)) => host.execute(op).await,
            Event::Command(Command::Reconnect) if host.conn.is_none() => host.reconnect_at = Some(now()),
            Event::Command(Command::Reconnect) => {}
            Event::Received(bytes) => host.on_received(&bytes),
            Event::Closed => host.on_closed(),
            Event::Timer => host.on_timer().await,
        }
    }
}

fn is_connect_of(fact: &Fact, index: usize) -> bool {
    matches!(fact, Fact::ConnectSent { client, .. } if *client == index)
}

impl ClientHost {
    fn client<R>(&self, f: impl FnOnce(&Client) -> R) -> R {
        f(&self.book.borrow().clients[self.index])
    }

    /// Calls `f` on the model client, then queues the bytes that it produced and closes the connection if it asks to.
    fn with_client(&mut self, f: impl FnOnce(&mut Client, &mut Ctx<'_>)) {
        let (bytes, close) = self.book.borrow_mut().with_client(self.index, now(), f);
        if let Some(conn) = &mut self.conn {
            conn.out.extend(bytes);
        }
        if close {
            self.close_connection(End::ByServer);
        }
    }

    async fn next_event(&mut self) -> Event {
        let due = self.next_timer().map(|at| Duration::from_micros(at.saturating_sub(now())));
        let mut sleep = std::pin::pin!(async {
            match due {
                Some(delay) => tokio::time::sleep(delay).await,
                None => std::future::pending().await,
            }
        });
        poll_fn(|cx| {
            if let Some(event) = self.poll_connection(cx) {
                return Poll::Ready(event);
            }
            let mut book = self.book.borrow_mut();
            let queue = &mut book.queues[self.index];
            if let Some(command) = queue.commands.pop_front() {
                return Poll::Ready(Event::Command(command));
            }
            queue.waker = Some(cx.waker().clone());
            drop(book);
            sleep.as_mut().poll(cx).map(|()| Event::Timer)
        })
        .await
    }

    /// Writes pending output, and reads input unless the client has stopped reading.
    fn poll_connection(&mut self, cx: &mut Context<'_>) -> Option<Event> {
        let reading_paused = self.client(|client| client.reading_paused_until) > now();
        let conn = self.conn.as_mut()?;
        while !conn.out.is_empty() {
            match conn.stream.write(&[IoSlice::new(&conn.out)]) {
                Ok(n) => drop(conn.out.drain(..n)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if conn.stream.poll_writable(cx).is_pending() {
                        break;
                    }
                }
                Err(_) => return Some(Event::Closed),
            }
        }
        if reading_paused {
            return None;
        }
        match conn.stream.poll_readable(cx) {
            Poll::Pending => return None,
            Poll::Ready(Err(_)) => return Some(Event::Closed),
            Poll::Ready(Ok(())) => {}
        }
        let mut buffer = [0; 4096];
        match conn.stream.read(&mut buffer) {
            Ok(ReadOutcome::Bytes(n) | ReadOutcome::Last(n)) => Some(Event::Received(buffer[..n].to_vec())),
            Ok(ReadOutcome::Nothing) => None,
            Ok(ReadOutcome::End) | Err(_) => Some(Event::Closed),
        }
    }

    /// The time of the next timer: a ping, a timeout, a reconnect or the end of a pause.
    fn next_timer(&self) -> Option<u64> {
        let reading_paused =
            self.client(|client| Some(client.reading_paused_until).filter(|until| *until > now()));
        let acks_paused = self.client(|client| (!client.held.is_empty()).then_some(client.acks_paused_until));
        let conn = self.conn.as_ref().map(|conn| conn.ping_at.min(self.timeout_at(conn)));
        [reading_paused, acks_paused, conn, self.reconnect_at].into_iter().flatten().min()
    }

    /// The time at which the client gives up on a broker that has sent nothing.
    fn timeout_at(&self, conn: &Connection) -> u64 {
        let (online, keep_alive, reading_paused_until) =
            self.client(|c| (c.online(), u64::from(c.spec.keep_alive) * 1_000_000, c.reading_paused_until));
        let timeout = if online { keep_alive * 3 / 2 } else { CONNECT_TIMEOUT.as_micros() as u64 };
        conn.last_received_at.max(reading_paused_until) + timeout
    }

    async fn on_timer(&mut self) {
        let at = now();
        if self.reconnect_at.is_some_and(|reconnect_at| reconnect_at <= at) {
            let clean = self.client(|c| !c.spec.v5 && c.spec.expiry_secs == 0);
            self.connect(clean, None).await;
            return;
        }
        self.with_client(|client, ctx| client.send_delayed_acks(ctx));
        let Some(conn) = &self.conn else { return };
        if self.timeout_at(conn) <= at {
            self.close_connection(End::Vanished);
            return;
        }
        let period = self.ping_period();
        if let Some(conn) = self.conn.as_mut().filter(|conn| conn.ping_at <= at) {
            conn.ping_at = at + period;
            if self.client(Client::online) {
                self.with_client(|client, ctx| client.ping(ctx));
            }
        }
    }

    /// The interval between pings, µs: 70% of the keep alive.
    fn ping_period(&self) -> u64 {
        self.client(|client| u64::from(client.spec.keep_alive) * 700_000)
    }

    fn on_received(&mut self, bytes: &[u8]) {
        let at = now();
        if let Some(conn) = &mut self.conn {
            conn.last_received_at = at;
        }
        {
            let hash = &mut self.book.borrow_mut().hash;
            hash.number(at);
            hash.number(self.index as u64);
            hash.mix(bytes);
        }
        self.with_client(|client, ctx| client.receive(ctx, bytes));
    }

    /// Handles a connection that the broker closed, or that ended because the broker crashed.
    fn on_closed(&mut self) {
        let opened_at = self.conn.as_ref().map_or(0, |conn| conn.opened_at);
        let crashed = self.book.borrow().tracker.crashed_at.last().is_some_and(|at| *at >= opened_at);
        self.close_connection(if crashed { End::Crash } else { End::ByServer });
    }

    fn close_connection(&mut self, end: End) {
        if self.conn.take().is_some() {
            self.book.borrow_mut().ended(self.index, now(), end);
            self.schedule_reconnect();
        }
    }

    fn schedule_reconnect(&mut self) {
        let (wait, gone) = self.client(|c| (c.spec.reconnect_ms * 1000, c.gone));
        self.reconnect_at = (wait > 0 && !gone).then(|| now() + wait + self.draw.below(wait));
    }

    async fn connect(&mut self, clean: bool, will: Option<&WillSpec>) {
        if let Some(conn) = self.conn.take() {
            self.book.borrow_mut().ended(self.index, now(), End::Abandoned);
            self.previous_conn = Some(conn);
        }
        self.reconnect_at = None;
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(("broker", PORT))).await;
        let Ok(Ok(tcp)) = connected else {
            self.schedule_reconnect();
            return;
        };
        let at = now();
        let stream = SimStream::new(tcp, Draw::new(self.draw.bits(), 0));
        let ping_at = at + self.ping_period();
        self.conn =
            Some(Connection { stream, out: Vec::new(), opened_at: at, last_received_at: at, ping_at });
        let link = self.book.borrow_mut().new_link();
        self.with_client(|client, ctx| client.connect(ctx, link, clean, will, None));
    }

    async fn execute(&mut self, op: Op) {
        let online = self.client(Client::online);
        match op {
            Op::Connect { clean, will } => self.connect(clean, will.as_ref()).await,
            Op::Subscribe { filters, id } if online => {
                self.with_client(|client, ctx| client.subscribe(ctx, &filters, id));
            }
            Op::Unsubscribe { filters } if online => {
                self.with_client(|client, ctx| client.unsubscribe(ctx, &filters))
            }
            Op::Publish { topic, qos, retain, expiry_secs, pad, alias, count, clear } => {
                for _ in 0..count {
                    self.with_client(|client, ctx| {
                        let uid = client.publication(ctx.tracker, &topic, qos, retain, false);
                        let publication = &mut ctx.tracker.publications[uid as usize];
                        publication.expiry_secs = if client.spec.v5 { expiry_secs } else { 0 };
                        publication.clear = clear;
                        client.publish(ctx, Queued { uid, pad, alias });
                    });
                }
            }
            Op::Disconnect { with_will } if online => {
                self.with_client(|client, ctx| client.disconnect(ctx, with_will, false));
                self.flush().await;
                let end = if with_will && self.client(|c| c.spec.v5) { End::WithWill } else { End::Clean };
                self.close_connection(end);
                self.reconnect_at = None;
            }
            Op::Cut => {
                self.close_connection(End::Cut);
                self.reconnect_at = None;
            }
            Op::StopReading { ms } => {
                self.book.borrow_mut().clients[self.index].reading_paused_until = now() + ms * 1000
            }
            Op::StopAcking { ms } => {
                self.book.borrow_mut().clients[self.index].acks_paused_until = now() + ms * 1000
            }
            Op::Ping if online => self.with_client(|client, ctx| client.ping(ctx)),
            other => panic!("client {}, online: {online}: cannot do {other:?}", self.index),
        }
    }

    /// Writes all pending output.
    async fn flush(&mut self) {
        let Some(conn) = &mut self.conn else { return };
        while !conn.out.is_empty() {
            match conn.stream.write(&[IoSlice::new(&conn.out)]) {
                Ok(n) => drop(conn.out.drain(..n)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if poll_fn(|cx| conn.stream.poll_writable(cx)).await.is_err() {
                        return;
                    }
                }
                Err(_) => return,
            }
        }
    }
}

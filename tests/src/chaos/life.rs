//! The life of a client of a real broker: it does what the simulation's clients do, keeps its connection alive, and comes
//! back when it has lost it. The client itself is the simulation's, whose state survives its connections.

use super::log::Shared;
use super::ward::Doors;
use crate::line::{Line, Plan};
use mast_sim::client::{Client, Ctx, Queued};
use mast_sim::draw::Draw;
use mast_sim::facts::{End, Fact};
use mast_sim::scenario::generate::Swarm;
use mast_sim::scenario::{Op, Role, WillSpec};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long the broker may say nothing to a CONNECT.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long a client waits for the broker to leave an old connection before it goes on all the same.
const POLITE: Duration = Duration::from_secs(2);
/// Publishes that wait for the broker; with more of them a client makes no new ones.
const QUEUE: usize = 30;
/// Between two looks at the socket, if nothing comes.
const TICK: Duration = Duration::from_millis(10);

/// What clients of a run have in common.
pub struct Stage {
    pub log: Arc<Shared>,
    pub doors: Doors,
    /// What clients do by themselves, and about how long they wait in between. Without it they do what they are told, and
    /// their lines do no harm.
    pub habits: Option<(Swarm, Duration)>,
    /// Clients do nothing new, lines do no harm, and who is away comes back.
    pub calm: Arc<AtomicBool>,
    /// All leave.
    pub over: AtomicBool,
    /// What single clients are told.
    pub orders: Vec<Mutex<VecDeque<Op>>>,
    /// By client: it is connected, and the broker has left all its earlier connections.
    pub idle: Vec<AtomicBool>,
}

impl Stage {
    /// Of the clients in a log, who have not come yet.
    pub fn new(log: Shared, doors: Doors, habits: Option<(Swarm, Duration)>) -> Stage {
        let clients = log.lock().book.clients.len();
        Stage {
            log: Arc::new(log),
            doors,
            habits,
            calm: Arc::default(),
            over: AtomicBool::new(false),
            orders: (0..clients).map(|_| Mutex::default()).collect(),
            idle: (0..clients).map(|_| AtomicBool::new(false)).collect(),
        }
    }

    fn orders(&self, client: usize) -> MutexGuard<'_, VecDeque<Op>> {
        self.orders[client].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells a client what to do, and waits until it has begun to.
    pub fn tell(&self, client: usize, op: Op) {
        self.orders(client).push_back(op);
        while !self.orders(client).is_empty() {
            std::thread::sleep(TICK);
        }
    }

    /// Whether a client has nothing to do that it has begun.
    pub fn is_idle(&self, client: usize) -> bool {
        let log = self.log.lock();
        let it = &log.book.clients[client];
        it.online() && it.idle() && self.idle[client].load(SeqCst)
    }
}

/// A connection.
struct Conn {
    stream: TcpStream,
    /// Observers have none: they are witnesses.
    line: Option<Arc<Line>>,
    link: usize,
    out: Vec<u8>,
    /// Bytes that went.
    sent: u64,
    opened_at: u64,
    heard: Instant,
    ping: Instant,
}

/// One that its client has left.
struct Former {
    conn: Conn,
    /// It had been admitted.
    was_online: bool,
    /// Its client said goodbye, and closes when all is sent.
    closes: bool,
    since: Instant,
}

struct Life<'a> {
    stage: &'a Stage,
    index: usize,
    draw: Draw,
    conn: Option<Conn>,
    formers: Vec<Former>,
    /// When it comes back, and how.
    again: Option<(Instant, bool, Option<WillSpec>)>,
    next_op: Instant,
}

/// Lives until the run is over.
pub fn live(stage: &Stage, index: usize, mut draw: Draw) {
    let spec = stage.log.lock().book.clients[index].spec.clone();
    let begin = |(swarm, _): (Swarm, Duration)| swarm.beginning(&mut draw, &spec).into();
    let mut beginning: VecDeque<Op> = stage.habits.map(begin).unwrap_or_default();
    let now = Instant::now();
    let mut life = Life { stage, index, draw, conn: None, formers: Vec::new(), again: None, next_op: now };
    while !stage.over.load(SeqCst) {
        let busy = life.carry();
        life.tend();
        let order = stage.orders(index).front().cloned();
        if let Some(op) = order {
            life.act_on(op);
            stage.orders(index).pop_front();
        }
        let calm = stage.calm.load(SeqCst);
        let ready = beginning.front().is_some_and(|op| matches!(op, Op::Connect { .. }))
            || life.client(Client::online);
        if !beginning.is_empty() && ready {
            if let Some(op) = beginning.pop_front() {
                life.act_on(op);
            }
        } else if let Some((swarm, pause)) = stage.habits.filter(|_| !calm && beginning.is_empty())
            && life.next_op <= Instant::now()
        {
            if let Some(op) = swarm.next(&mut life.draw, &spec) {
                life.act_on(op);
            }
            // On average about a quarter of it.
            let pause = life.draw.delay(pause.as_micros() as u64 * 4);
            life.next_op = Instant::now() + Duration::from_micros(pause);
        }
        if !busy {
            life.wait();
        }
    }
}

impl Life<'_> {
    fn client<R>(&self, f: impl FnOnce(&Client) -> R) -> R {
        f(&self.stage.log.lock().book.clients[self.index])
    }

    /// Runs the client's code and does what it asks for.
    fn act(&mut self, f: impl FnOnce(&mut Client, &mut Ctx<'_>)) {
        let (bytes, close) = self.stage.log.lock().with_client(self.index, f);
        if let Some(conn) = &mut self.conn {
            conn.out.extend(bytes);
        }
        if close {
            self.leave(End::ByServer);
        }
    }

    /// It does not read for now.
    fn is_deaf(&self) -> bool {
        let log = self.stage.log.lock();
        log.book.clients[self.index].deaf_until > log.now()
    }

    /// Until something comes, but not for long.
    fn wait(&self) {
        let time = Timespec { tv_sec: 0, tv_nsec: TICK.subsec_nanos().into() };
        let deaf = self.is_deaf();
        let stream = self.conn.as_ref().filter(|_| !deaf).map(|conn| &conn.stream);
        let mut fds: Vec<PollFd<'_>> =
            stream.iter().map(|stream| PollFd::new(*stream, PollFlags::IN)).collect();
        // Interrupted or not: the caller looks again.
        poll(&mut fds, Some(&time)).unwrap_or_default();
    }

    /// Writes and reads what can be. True if something moved.
    fn carry(&mut self) -> bool {
        let calm = self.stage.calm.load(SeqCst);
        self.bury(calm);
        let deaf = self.is_deaf();
        let Some(conn) = &mut self.conn else { return false };
        let wrote = conn.send();
        if wrote.is_none() {
            self.lost();
            return true;
        }
        if deaf {
            return false;
        }
        let mut room = [0; 16 * 1024];
        match conn.stream.read(&mut room) {
            Ok(n) if n > 0 => {
                conn.heard = Instant::now();
                self.act(|client, ctx| client.receive(ctx, &room[..n]));
                true
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => wrote == Some(true),
            Ok(_) | Err(_) => {
                self.lost();
                true
            }
        }
    }

    /// Looks after connections that were left.
    fn bury(&mut self, calm: bool) {
        let (mut open, index) = (Vec::new(), self.index);
        for mut former in std::mem::take(&mut self.formers) {
            former.closes |= calm;
            if former.is_open() {
                open.push(former);
            } else if former.is_unread() {
                // The broker left before the client, whose goodbye came too late.
                self.stage.log.lock().note(Fact::Overtaken { client: index, link: former.conn.link });
            }
        }
        self.formers = open;
        let idle = self.formers.is_empty() && self.conn.is_some();
        self.stage.idle[index].store(idle, SeqCst);
    }

    /// The connection has ended, and not by its client.
    fn lost(&mut self) {
        let Some(conn) = &self.conn else { return };
        let by_line = conn.line.as_ref().is_some_and(|line| line.injury().is_some());
        let crashed = {
            let log = self.stage.log.lock();
            log.book.ledger.crashed_at.last().is_some_and(|at| *at >= conn.opened_at)
        };
        self.leave(match (by_line, crashed) {
            // The broker had not left: it sees its client go.
            (true, _) => End::Cut,
            (false, true) => End::Crash,
            (false, false) => End::ByServer,
        });
    }

    /// What is to be done because time has passed.
    fn tend(&mut self) {
        let now = Instant::now();
        if self.conn.is_some() {
            self.again = None;
        } else if let Some((at, clean, will)) = self.again.take() {
            if at <= now {
                self.connect(clean, will);
            } else {
                self.again = Some((at, clean, will));
            }
            return;
        }
        let calm = self.stage.calm.load(SeqCst);
        if calm {
            let mut log = self.stage.log.lock();
            let client = &mut log.book.clients[self.index];
            (client.deaf_until, client.mute_until) = (0, 0);
        }
        if self.client(|client| !client.held.is_empty()) {
            self.act(|client, ctx| client.unmute(ctx));
        }
        let (online, keep_alive, deaf) = {
            let log = self.stage.log.lock();
            let (client, now) = (&log.book.clients[self.index], log.now());
            // After a silence of its own it gives the broker as long as after a word of the broker.
            let deaf = client.deaf_until + PATIENCE.as_micros() as u64 > now && client.deaf_until > 0;
            (client.online(), Duration::from_secs(client.spec.keep_alive.into()), deaf)
        };
        let Some(conn) = &mut self.conn else {
            if calm || self.client(|client| client.spec.reconnect_ms > 0) {
                self.come_back();
            }
            return;
        };
        let patience = if online { keep_alive * 3 / 2 } else { PATIENCE };
        if patience > Duration::ZERO && !deaf && conn.heard + patience < now {
            self.leave(End::Vanished);
        } else if online && keep_alive > Duration::ZERO && conn.ping <= now {
            conn.ping = now + keep_alive.mul_f32(0.7);
            self.act(|client, ctx| client.ping(ctx));
        }
    }

    /// The client leaves its connection.
    fn leave(&mut self, end: End) {
        let Some(conn) = self.conn.take() else { return };
        let was_online = self.client(Client::online);
        let mut log = self.stage.log.lock();
        log.ended(self.index, end);
        if conn.line.as_ref().is_some_and(|line| !line.is_buried()) {
            // Nobody knows when the broker will hear of it.
            log.note(Fact::EndWaits { client: self.index, link: conn.link });
        }
        drop(log);
        let closes = !matches!(end, End::Vanished | End::Abandoned);
        self.formers.push(Former { conn, was_online, closes, since: Instant::now() });
    }

    fn come_back(&mut self) {
        let (wait, clean) = self.client(|c| (c.spec.reconnect_ms, !c.spec.v5 && c.spec.expiry_secs == 0));
        let wait = if self.stage.calm.load(SeqCst) { 50 } else { wait + self.draw.below(wait + 1) };
        self.again = Some((Instant::now() + Duration::from_millis(wait), clean, None));
    }

    /// Connects, unless the broker may still take an earlier CONNECT for the newer one: then it waits, but not for ever.
    fn connect(&mut self, clean: bool, will: Option<WillSpec>) {
        if self.conn.is_some() {
            self.leave(End::Abandoned);
        }
        let now = Instant::now();
        let pending = |former: &Former| !former.was_online && former.is_pending();
        if self.formers.iter().any(|former| pending(former) && former.since + POLITE > now) {
            self.again = Some((now + TICK, clean, will));
            return;
        }
        let spec = self.client(|client| client.spec.clone());
        let target = self.stage.doors.draw(&mut self.draw, spec.tenant);
        let opened_at = self.stage.log.lock().now();
        let opened = if spec.role == Role::Observer {
            TcpStream::connect_timeout(&target, PATIENCE).and_then(|stream| {
                stream.set_nonblocking(true)?;
                Ok((stream, None))
            })
        } else {
            let plan = self.stage.habits.map(|_| Plan::draw(&mut self.draw)).unwrap_or_default();
            let draw = Draw::new(self.draw.bits(), 0);
            let (log, index) = (Arc::clone(&self.stage.log), self.index);
            let tell = move |what| log.lock().fault(format!("line of client {index}: {what}"));
            Line::open(target, plan, draw, &self.stage.calm, tell).map(|(stream, line)| (stream, Some(line)))
        };
        let Ok((stream, line)) = opened else {
            self.again = Some((now + Duration::from_millis(100), clean, will));
            return;
        };
        let mut log = self.stage.log.lock();
        let link = log.book.new_link();
        // Goodbyes that the broker has not read yet come too late if it reads this CONNECT first.
        for former in self.formers.iter().filter(|former| former.is_pending()) {
            log.note(Fact::Overtaken { client: self.index, link: former.conn.link });
        }
        let ghosts: Vec<usize> = self.formers.iter().filter(|f| pending(f)).map(|f| f.conn.link).collect();
        drop(log);
        let now = Instant::now();
        let ping = now + Duration::from_secs(spec.keep_alive.into()).mul_f32(0.7);
        self.conn = Some(Conn { stream, line, link, out: Vec::new(), sent: 0, opened_at, heard: now, ping });
        self.act(|client, ctx| {
            client.connect(ctx, link, clean, will.as_ref(), None);
            for ghost in ghosts {
                ctx.note(Fact::LateConnect { client: client.index, link: ghost });
            }
        });
    }

    fn act_on(&mut self, op: Op) {
        let online = self.client(Client::online);
        match op {
            Op::Connect { clean, will } => self.connect(clean, will),
            Op::Subscribe { filters, id } if online => {
                self.act(|client, ctx| client.subscribe(ctx, &filters, id));
            }
            Op::Unsubscribe { filters } if online => {
                self.act(|client, ctx| client.unsubscribe(ctx, &filters));
            }
            Op::Publish { .. } if self.client(|client| client.queue.len()) > QUEUE => {}
            Op::Publish { topic, qos, retain, expiry_secs, pad, alias, count, clear } => {
                self.act(|client, ctx| {
                    for _ in 0..count {
                        let uid = client.publication(ctx.ledger, &topic, qos, retain, false);
                        let publication = &mut ctx.ledger.publications[uid as usize];
                        publication.expiry_secs = if client.spec.v5 { expiry_secs } else { 0 };
                        publication.clear = clear;
                        let body = if clear { 0 } else { mast_sim::facts::payload(publication, pad).len() };
                        publication.size = body;
                        client.publish(ctx, Queued { uid, pad, alias });
                    }
                });
            }
            Op::Disconnect { with_will } if online => {
                let line = self.conn.as_ref().and_then(|conn| conn.line.clone());
                // From here on the broker gets all of it, or the line has ended the connection before.
                if line.is_some_and(|line| !line.spare()) {
                    self.lost();
                    return;
                }
                self.act(|client, ctx| client.disconnect(ctx, with_will, false));
                let with_will = with_will && self.client(|client| client.spec.v5);
                self.leave(if with_will { End::WithWill } else { End::Clean });
            }
            Op::Cut => self.leave(End::Cut),
            Op::Vanish => self.leave(End::Vanished),
            Op::StopReading { ms } => {
                let mut log = self.stage.log.lock();
                let until = log.now() + ms * 1000;
                log.book.clients[self.index].deaf_until = until;
            }
            Op::StopAcking { ms } => {
                let mut log = self.stage.log.lock();
                let until = log.now() + ms * 1000;
                log.book.clients[self.index].mute_until = until;
            }
            Op::Garbage { seed } if online => {
                let bytes = mast_sim::client::strange::garbage(seed);
                if let Some(conn) = &mut self.conn {
                    conn.out.extend(bytes);
                }
                self.leave(End::ByServer);
            }
            Op::Ping if online => self.act(|client, ctx| client.ping(ctx)),
            // Not connected: nothing to do it on.
            Op::Subscribe { .. }
            | Op::Unsubscribe { .. }
            | Op::Disconnect { .. }
            | Op::Garbage { .. }
            | Op::Ping => {}
            // For strangers, and for enhanced authentication, which this broker has not.
            Op::Raw { .. } | Op::Pipeline { .. } | Op::PublishAndClose { .. } | Op::Reauthenticate => {}
        }
    }
}

impl Conn {
    /// Writes what the socket takes. `None` if it is gone, else whether something went.
    fn send(&mut self) -> Option<bool> {
        if self.out.is_empty() {
            return Some(false);
        }
        match self.stream.write(&self.out) {
            Ok(n) => {
                self.out.drain(..n);
                self.sent += n as u64;
                Some(n > 0)
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => Some(false),
            Err(_) => None,
        }
    }
}

impl Former {
    /// The broker may not have read all of it.
    fn is_pending(&self) -> bool {
        self.conn.line.as_ref().is_some_and(|line| !line.is_buried())
    }

    /// The broker may not have read all of it, and never will.
    fn is_unread(&self) -> bool {
        self.conn.line.as_ref().is_some_and(|line| line.read_by_broker() < self.conn.sent)
    }

    /// Sends the rest and reads past what comes. False when the connection is over.
    fn is_open(&mut self) -> bool {
        if !self.closes {
            return self.is_pending();
        }
        let had = !self.conn.out.is_empty();
        if self.conn.send().is_none() {
            return self.is_pending();
        }
        if self.conn.out.is_empty() && (had || self.since.elapsed() > TICK) {
            // That it fails means that the other end is gone.
            self.conn.stream.shutdown(Shutdown::Write).unwrap_or_default();
        }
        let mut room = [0; 16 * 1024];
        match self.conn.stream.read(&mut room) {
            Err(e) if e.kind() == ErrorKind::WouldBlock => true,
            Ok(n) if n > 0 => true,
            Ok(_) | Err(_) => self.is_pending(),
        }
    }
}

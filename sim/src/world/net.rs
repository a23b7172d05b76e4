//! The simulated network: carries bytes and connection closes between clients and nodes.

use super::World;
use super::event::Event;
use super::link::{Link, Server};
use crate::client::Ctx;
use crate::facts::{End, Fact};
use mast_core::conn::handshake::{Handshake, Progress, shard_of};
use mast_core::shard::input::Input;
use mast_core::time::Mono;
use std::sync::Arc;

/// The maximum size of a partial socket write.
const MAX_PARTIAL_WRITE_BYTES: u64 = 4096;

impl World {
    /// Opens a client's connection to a random node and returns the index of its link.
    pub(super) fn open(&mut self, client: usize) -> usize {
        let handshake = Handshake::new(Arc::clone(&self.handshake), Mono(self.now));
        let deadline = handshake.deadline();
        let link = self.links.len();
        let node = if self.is_clustered() { self.draw.below(self.nodes.len() as u64) as usize } else { 0 };
        let node = self.scripted_edge(client).unwrap_or(node);
        self.links.push(Link::new(client, node, handshake, self.now));
        if self.nodes[node].is_none() {
            // Connection refused.
            self.marks.hit("a connection to a dead node was refused");
            self.links[link].server = Server::Gone;
            let at = self.now + 1000;
            self.schedule(at, Event::FinToClient { link });
        }
        self.schedule(deadline.0, Event::HandshakeDeadline { link });
        link
    }

    /// Sends a client's bytes, in random pieces.
    pub(super) fn send(&mut self, link: usize, bytes: &[u8]) {
        if !self.links[link].open || bytes.is_empty() {
            return;
        }
        self.links[link].to_server.extend(bytes);
        let mut left = bytes.len();
        while left > 0 {
            let n = self.segment_len(bytes.len()).min(left);
            left -= n;
            let at = self.next_arrival(link, true);
            self.schedule(at, Event::ToServer { link, n });
        }
    }

    /// Picks the length of the next segment of `len` bytes. Segments are as small as the scenario specifies, but grow with
    /// `len` so that there are not thousands of them.
    fn segment_len(&mut self, len: usize) -> usize {
        let max_len = self.scenario.world.chunk.max(len / 6) as u64;
        self.draw.range(1, max_len) as usize
    }

    /// Picks the arrival time of the next segment in one direction. Segments never overtake each other.
    fn next_arrival(&mut self, link: usize, to_server: bool) -> u64 {
        let delay = self.draw.delay(self.scenario.world.net_delay_us);
        let link = &mut self.links[link];
        let last = if to_server { &mut link.to_server_until } else { &mut link.to_client_until };
        *last = (*last).max(self.now + delay);
        *last
    }

    /// Sends a FIN, which arrives strictly after all earlier bytes in that direction.
    pub(super) fn send_fin(&mut self, link: usize, to_server: bool) {
        let at = self.next_arrival(link, to_server) + 1;
        if to_server {
            self.links[link].to_server_until = at;
            self.schedule(at, Event::FinToServer { link });
        } else {
            self.links[link].to_client_until = at;
            self.schedule(at, Event::FinToClient { link });
        }
    }

    /// Moves `n` bytes from the network into the server's socket.
    pub(super) fn arrive_at_server(&mut self, link: usize, n: usize) {
        if self.links[link].dead {
            return;
        }
        let n = n.min(self.links[link].to_server.len());
        let bytes: Vec<u8> = self.links[link].to_server.drain(..n).collect();
        self.links[link].waiting.extend(bytes);
        self.server_read(link);
    }

    /// Lets the server read the bytes in its socket, unless the connection is paused or closing.
    fn server_read(&mut self, link: usize) {
        let state = &mut self.links[link];
        if state.paused || state.closing {
            return;
        }
        let bytes = std::mem::take(&mut state.waiting);
        if !bytes.is_empty() {
            self.hash.mix(&bytes);
            match &mut state.server {
                Server::Handshake(handshake) => {
                    let progress = handshake.receive(&bytes, self.draw.rng(), &mut state.handshake_output);
                    self.progress(link, progress);
                }
                Server::Shard { shard, conn } => {
                    let (shard, conn) = (*shard, *conn);
                    self.feed(shard, Input::Received { conn, bytes: &bytes });
                }
                Server::Gone => {}
            }
        }
        if self.links[link].fin_waiting && !self.links[link].paused {
            self.client_ended(link);
        }
    }

    /// Acts on the result of a handshake step.
    pub(super) fn progress(&mut self, link: usize, progress: Progress) {
        self.flush(link);
        match progress {
            Progress::More => {}
            Progress::Authenticate(credential_check) => {
                self.links[link].auth_request = Some(credential_check);
                let at = self.now + self.draw.delay(self.scenario.world.auth_us);
                self.schedule(at, Event::Authenticated { link });
            }
            Progress::Admit(admission) => {
                let (shards, tenant) = (self.scenario.topology.shards, admission.identity.tenant);
                let spread = self.registry.is_spread(tenant);
                let first = self.links[link].node as u16 * shards;
                let shard = first + shard_of(tenant, &admission.client_id, shards, spread).0;
                let Some(conn) = self.take_slot(shard, link) else { return };
                self.record_early_takeover(link);
                self.record_late_connect(link);
                self.links[link].server = Server::Shard { shard, conn };
                self.feed(shard, Input::Admit { conn, admission });
                self.server_read(link);
            }
            Progress::Close(_) => {
                self.links[link].closing = true;
                self.flush(link);
            }
        }
    }

    /// Records which connections the CONNECT on link `by` takes over before the server has read all their bytes. A
    /// DISCONNECT among those bytes comes too late, as it would with two real TCP connections.
    fn record_early_takeover(&mut self, by: usize) {
        let client = self.links[by].client;
        let late: Vec<usize> = (0..self.links.len())
            .filter(|&link| {
                let former = &self.links[link];
                link != by
                    && former.client == client
                    && matches!(former.server, Server::Shard { .. })
                    && (!former.waiting.is_empty() || !former.to_server.is_empty())
            })
            .collect();
        for link in late {
            self.record(Fact::Overtaken { client, link });
        }
    }

    /// Marks the link as admitted, and records whether an abandoned CONNECT of its client may take effect after a newer one.
    fn record_late_connect(&mut self, link: usize) {
        let client = self.links[link].client;
        self.links[link].admitted = true;
        // In a cluster, an abandoned earlier CONNECT may still be loading the session on another node.
        let pending = |former: &Link| {
            former.client == client && !former.open && !former.dead && !matches!(former.server, Server::Gone)
        };
        if self.links[link + 1..].iter().any(|newer| newer.client == client && newer.admitted)
            || self.is_clustered() && self.links[..link].iter().any(pending)
        {
            self.record(Fact::LateConnect { client, link });
        }
    }

    pub(super) fn handshake_deadline(&mut self, link: usize) {
        if matches!(self.links[link].server, Server::Handshake(_)) {
            self.close_server_end(link);
        }
    }

    pub(super) fn fin_to_server(&mut self, link: usize) {
        let state = &mut self.links[link];
        if state.dead || matches!(state.server, Server::Gone) {
            return;
        }
        state.fin_waiting = true;
        if matches!(state.server, Server::Handshake(_)) {
            // A client that gives up during authentication is dropped. One that pipelined packets is not.
            if !state.pipelined {
                state.server = Server::Gone;
            }
        } else if state.closing {
            self.server_closed(link);
        } else if self.scenario.world.resets > 0
            && self.links[link].waiting.is_empty()
            && self.draw.chance(u64::from(self.scenario.world.resets))
        {
            self.marks.hit("socket reset");
            self.server_closed(link);
        } else {
            self.server_read(link);
            // The server does not read a paused connection, so it does not see the FIN either.
            if self.links[link].fin_waiting {
                self.record_delayed_close(link);
            }
        }
    }

    /// Writes the server's output for the client, as far as the socket buffer has room.
    pub(super) fn flush(&mut self, link: usize) {
        loop {
            let room = self.scenario.world.socket_buffer.saturating_sub(self.links[link].to_client.len());
            let handshake_output = std::mem::take(&mut self.links[link].handshake_output);
            if !handshake_output.is_empty() {
                self.send_to_client(link, &handshake_output);
            }
            let pending_bytes = self.output_len(link);
            if pending_bytes == 0 {
                if self.links[link].closing {
                    self.close_server_end(link);
                }
                return;
            }
            if room == 0 {
                self.marks.hit("socket is full");
                return;
            }
            let partial = self.draw.chance(u64::from(self.scenario.world.partial_write));
            let limit =
                if partial { self.draw.range(1, MAX_PARTIAL_WRITE_BYTES) as usize } else { usize::MAX };
            self.write(link, room.min(limit));
            if partial && self.output_len(link) > 0 && !self.links[link].flush_armed {
                self.links[link].flush_armed = true;
                let at = self.now + self.draw.delay(self.scenario.world.net_delay_us);
                self.schedule(at, Event::Flush { link });
                return;
            }
        }
    }

    pub(super) fn output_len(&mut self, link: usize) -> usize {
        let Server::Shard { shard, conn } = self.links[link].server else { return 0 };
        let Some((node, shard)) = self.locate(shard) else { return 0 };
        node.shards[shard].output(conn).map_or(0, |out| out.len())
    }

    fn write(&mut self, link: usize, limit: usize) {
        let Server::Shard { shard, conn } = self.links[link].server else { return };
        let now = self.clock();
        let Some((node, shard)) = self.locate(shard) else { return };
        let shard = &mut node.shards[shard];
        let Some(out) = shard.output(conn) else { return };
        let mut bytes = Vec::new();
        out.for_chunks(4, |chunk| bytes.extend_from_slice(chunk));
        bytes.truncate(limit);
        shard.wrote(now, conn, bytes.len());
        self.send_to_client(link, &bytes);
    }

    fn send_to_client(&mut self, link: usize, bytes: &[u8]) {
        self.hash.mix(bytes);
        let mut left = bytes.len();
        self.links[link].to_client.extend(bytes);
        while left > 0 {
            let n = self.segment_len(bytes.len()).min(left);
            left -= n;
            let at = self.next_arrival(link, false);
            self.schedule(at, Event::ToClient { link, n });
        }
    }

    /// Closes the server's end. The FIN follows all bytes, and the shard is notified a moment later.
    pub(super) fn close_server_end(&mut self, link: usize) {
        if matches!(self.links[link].server, Server::Gone) {
            return;
        }
        self.send_fin(link, false);
        if matches!(self.links[link].server, Server::Handshake(_)) {
            self.links[link].server = Server::Gone;
        } else {
            let at = self.now + self.draw.delay(1000);
            self.schedule(at, Event::ServerClosed { link });
        }
    }

    pub(super) fn linger(&mut self, link: usize) {
        if self.links[link].closing {
            self.close_server_end(link);
        }
    }

    pub(super) fn arrive_at_client(&mut self, link: usize, n: usize) {
        self.links[link].unread += n;
        self.client_read(link);
    }

    /// Lets the client read the bytes in its socket, unless it has stopped reading.
    pub(super) fn client_read(&mut self, link: usize) {
        let state = &mut self.links[link];
        if state.dead {
            return;
        }
        let client = state.client;
        let current = self.clients[client].wire.as_ref().is_some_and(|w| w.link == link);
        if current && self.now < self.clients[client].reading_paused_until {
            return;
        }
        let n = std::mem::take(&mut state.unread).min(state.to_client.len());
        let bytes: Vec<u8> = state.to_client.drain(..n).collect();
        if n > 0 && current {
            let was_online = self.clients[client].online();
            self.with_client(client, |client, ctx| client.receive(ctx, &bytes));
            if !was_online && self.clients[client].online() && self.clients[client].spec.keep_alive > 0 {
                // Ping immediately: much of the first keep alive period may have passed since the CONNECT.
                self.schedule(self.now, Event::KeepAlive { client, link });
            }
        }
        // A socket becomes writable again when half of its buffer is free, not after every byte.
        if n > 0 && self.links[link].to_client.len() <= self.scenario.world.socket_buffer / 2 {
            self.flush_and_settle(link);
        }
        if std::mem::take(&mut self.links[link].fin_unread) {
            self.fin_to_client(link);
        }
    }

    /// Sends PINGREQ and schedules the next one after 70% of the keep alive period.
    pub(super) fn keep_alive(&mut self, client: usize, link: usize) {
        if self.clients[client].wire.as_ref().is_some_and(|w| w.link == link) {
            self.with_client(client, |client, ctx| client.ping(ctx));
            let period = u64::from(self.clients[client].spec.keep_alive) * 700_000;
            self.schedule(self.now + period, Event::KeepAlive { client, link });
        }
    }

    /// Resumes writing to a socket that has room again, and polls its shard.
    pub(super) fn flush_and_settle(&mut self, link: usize) {
        if let Some(until) = self.stalled_until(self.links[link].node) {
            self.schedule(until, Event::Flush { link });
            return;
        }
        self.links[link].flush_armed = false;
        self.flush(link);
        if let Server::Shard { shard, .. } = self.links[link].server {
            self.settle(shard);
        }
    }

    pub(super) fn fin_to_client(&mut self, link: usize) {
        let state = &mut self.links[link];
        if state.dead {
            return;
        }
        if state.unread > 0 {
            state.fin_unread = true;
            return;
        }
        if state.open {
            let client = state.client;
            self.close_client_end(client, link, End::ByServer);
        }
    }

    /// Runs `f` on a client, then sends its output, reports any protocol violation it saw, and closes its connection if it
    /// asks to.
    pub(super) fn with_client<R>(
        &mut self,
        index: usize,
        f: impl FnOnce(&mut crate::client::Client, &mut Ctx<'_>) -> R,
    ) -> R {
        self.tracker.now = self.now;
        let mut ctx = Ctx {
            facts: &mut self.facts,
            judges: &mut self.judges,
            tracker: &mut self.tracker,
            out: Vec::new(),
            broken: None,
            close: false,
        };
        let before = self.clients[index].wire.as_ref().map(|w| w.link);
        let result = f(&mut self.clients[index], &mut ctx);
        let (out, broken, close) = (ctx.out, ctx.broken, ctx.close);
        let link = self.clients[index].wire.as_ref().map(|w| w.link).or(before);
        if let Some(link) = link {
            self.send(link, &out);
            if let Some(rule) = broken {
                let oracle = if rule.starts_with("CANARY") { "tenant canary" } else { "wire" };
                self.fail(oracle, &format!("client {index}, link {link}: {rule}"));
            } else if close {
                self.close_client_end(index, link, End::ByServer);
            }
        }
        self.collect_violation();
        result
    }

    /// Closes the client's end of a connection, records the fact and schedules the reconnect.
    pub(super) fn close_client_end(&mut self, index: usize, link: usize, end: End) {
        if !self.links[link].open {
            return;
        }
        self.links[link].open = false;
        match end {
            End::Vanished | End::Crash => self.links[link].dead = true,
            // The abandoned connection stays open until the takeover; the client just ignores it.
            End::Abandoned => {}
            End::Cut => {
                let kept = self.draw.below(self.links[link].to_server.len() as u64 + 1) as usize;
                self.links[link].to_server.truncate(kept);
                self.send_fin(link, true);
            }
            End::Clean | End::WithWill | End::ByServer => {
                self.send_fin(link, true);
            }
        }
        let client = &mut self.clients[index];
        let Some(wire) = &client.wire else { return };
        if wire.link != link {
            return;
        }
        let was_online = wire.online;
        client.lost();
        if client.is_raw() {
            return;
        }
        self.record(Fact::Ended { client: index, link, end, was_online });
        let reconnect_ms = self.clients[index].spec.reconnect_ms;
        if reconnect_ms > 0 && end != End::Abandoned && !self.clients[index].gone {
            let at = self.now + reconnect_ms * 1000 + self.draw.below(reconnect_ms * 1000 + 1);
            self.schedule(at, Event::Reconnect { client: index });
        }
    }
}

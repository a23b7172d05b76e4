//! Records the packets of one client for a limited time.

use super::Driver;
use mast_core::authz::reading::ruled_topic;
use mast_core::codec;
use mast_core::codec::{Packet, Version};
use mast_core::conn::handshake::Admission;
use mast_core::ids::ConnId;
use mast_recording::packet_trace::Trace;
use mast_recording::packet_trace::TracedPayload;
use std::collections::HashMap;
use std::sync::Arc;

/// A trace keeps this many bytes of each text.
const MAX_TEXT: usize = 256;

fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    format!(
        "{:?}{}",
        String::from_utf8_lossy(&text[..text.len().min(MAX_TEXT)]),
        if text.len() > MAX_TEXT { "..." } else { "" }
    )
}

fn describe(packet: &Packet<'_>) -> (&'static str, String) {
    let ack = |ack: &codec::Ack<'_>| format!("id={} reason={:#04x}", ack.packet_id, ack.reason.0);
    let list = |id: u16, items: &mut dyn Iterator<Item = String>| {
        format!("id={id} {}", Vec::from_iter(items.take(8)).join(", "))
    };
    let codes = |ack: &codec::SubAck<'_>| {
        list(ack.packet_id, &mut ack.codes.iter().map(|code| format!("{code:#04x}")))
    };
    match packet {
        Packet::Connect(p) => (
            "CONNECT",
            format!(
                "user={} clean_start={} keep_alive={} will={}",
                quoted(p.username.unwrap_or_default()),
                p.clean_start,
                p.keep_alive,
                p.will.is_some()
            ),
        ),
        Packet::ConnAck(p) => {
            ("CONNACK", format!("session_present={} reason={:#04x}", p.session_present, p.code.0))
        }
        Packet::Publish(p) => (
            "PUBLISH",
            format!(
                "id={} qos={} retain={} dup={} topic={}",
                p.packet_id,
                p.qos as u8,
                p.retain,
                p.dup,
                quoted(p.topic)
            ),
        ),
        Packet::PubAck(p) => ("PUBACK", ack(p)),
        Packet::PubRec(p) => ("PUBREC", ack(p)),
        Packet::PubRel(p) => ("PUBREL", ack(p)),
        Packet::PubComp(p) => ("PUBCOMP", ack(p)),
        Packet::Subscribe(p) => (
            "SUBSCRIBE",
            list(
                p.packet_id,
                &mut p
                    .filters
                    .iter()
                    .map(|(filter, options)| format!("{} qos={}", quoted(filter), options.qos as u8)),
            ),
        ),
        Packet::SubAck(p) => ("SUBACK", codes(p)),
        Packet::Unsubscribe(p) => ("UNSUBSCRIBE", list(p.packet_id, &mut p.filters.iter().map(quoted))),
        Packet::UnsubAck(p) => ("UNSUBACK", codes(p)),
        Packet::PingReq => ("PINGREQ", String::new()),
        Packet::PingResp => ("PINGRESP", String::new()),
        Packet::Disconnect(p) => ("DISCONNECT", format!("reason={:#04x}", p.reason.0)),
        Packet::Auth(_) => ("AUTH", String::new()),
    }
}

/// Splits a traced connection's bytes into packets.
pub(super) struct Tap {
    trace: Arc<Trace>,
    version: Version,
    /// The incomplete outbound and inbound packet.
    partial: [Vec<u8>; 2],
    /// Output from before the trace, which may start inside a packet.
    skip: usize,
}

impl Tap {
    fn record(&mut self, at: u64, inbound: bool, bytes: &[u8]) {
        let skipped = if inbound { 0 } else { self.skip.min(bytes.len()) };
        self.skip -= skipped;
        let (partial, mut used) = (&mut self.partial[usize::from(inbound)], 0);
        partial.extend_from_slice(&bytes[skipped..]);
        while let Some(frame) = codec::cut(&partial[used..], u32::MAX).transpose() {
            let size = frame.as_ref().map_or(partial.len() - used, |frame| frame.total);
            let packet = frame.and_then(|frame| codec::decode(&frame, self.version));
            let payload = match &packet {
                Ok(Packet::Publish(publish)) => Some(TracedPayload::new(
                    ruled_topic(publish.topic, publish.props.raw()),
                    quoted(publish.payload),
                )),
                _ => None,
            };
            let described = packet
                .map_or_else(|violation| ("MALFORMED", violation.why.to_owned()), |packet| describe(&packet));
            self.trace.push(at, inbound, size, described, payload);
            used += size;
        }
        partial.drain(..used);
    }
}

/// A shard's running traces.
#[derive(Default)]
pub(super) struct Traces {
    running: Vec<Arc<Trace>>,
    taps: HashMap<u32, Tap>,
}

impl Traces {
    fn expire(&mut self, now_ms: u64) {
        self.running.retain(|trace| now_ms < trace.until_ms());
        self.taps.retain(|_, tap| now_ms < tap.trace.until_ms());
    }
}

impl Driver {
    pub(super) fn start_trace(&mut self, trace: Arc<Trace>) {
        let at = self.clock.now().wall.0;
        self.traces.expire(at);
        if let Some(id) = self.shard.connection_of(trace.tenant, &trace.client)
            && let Some(version) = self.slot(id).map(|io| io.version)
        {
            let mut tap = Tap {
                trace: Arc::clone(&trace),
                version,
                partial: Default::default(),
                skip: self.shard.output(id).map_or(0, |out| out.len()),
            };
            tap.record(at, true, self.shard.unprocessed(id));
            self.traces.taps.insert(id.idx, tap);
        }
        self.traces.running.push(trace);
    }

    pub(super) fn trace_arrival(&mut self, id: ConnId, admission: &Admission) {
        let Some(trace) = self.traces.running.iter().rfind(|trace| {
            trace.tenant == admission.identity.tenant && *trace.client == *admission.client_id
        }) else {
            return;
        };
        self.traces.taps.insert(
            id.idx,
            Tap {
                trace: Arc::clone(trace),
                version: admission.version,
                partial: Default::default(),
                skip: 0,
            },
        );
        if let (Some(at), Some(tap), Ok(connect)) =
            (self.traced(id), self.traces.taps.get_mut(&id.idx), admission.packet().map(Packet::Connect))
        {
            tap.trace.push(at, true, connect.encoded_len(admission.version), describe(&connect), None);
            tap.record(at, true, &admission.leftover);
        }
    }

    /// The time, if the connection has a tap. The tap is removed if its trace has ended.
    #[inline]
    fn traced(&mut self, id: ConnId) -> Option<u64> {
        self.traces
            .taps
            .contains_key(&id.idx)
            .then(|| self.clock.now().wall.0)
            .inspect(|at| self.traces.expire(*at))
    }

    #[inline]
    pub(super) fn trace_input(&mut self, id: ConnId, bytes: &[u8]) {
        if let Some(at) = self.traced(id)
            && let Some(tap) = self.traces.taps.get_mut(&id.idx)
        {
            tap.record(at, true, bytes);
        }
    }

    /// Records the first `written` bytes of the connection's output.
    #[inline]
    pub(super) fn trace_output(&mut self, id: ConnId, mut written: usize) {
        if let Some(at) = self.traced(id)
            && let (Some(tap), Some(out)) = (self.traces.taps.get_mut(&id.idx), self.shard.output(id))
        {
            out.for_chunks(usize::MAX, |chunk| {
                tap.record(at, false, &chunk[..written.min(chunk.len())]);
                written = written.saturating_sub(chunk.len());
            });
        }
    }

    pub(super) fn trace_end(&mut self, id: ConnId) {
        if let Some(at) = self.traced(id)
            && let Some(tap) = self.traces.taps.remove(&id.idx)
        {
            tap.trace.push(at, true, 0, ("CLOSED", String::new()), None);
        }
    }
}

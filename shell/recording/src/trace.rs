//! Formats a recording as text: the packets in both directions, and the shard's other inputs and effects.

use mast_core::codec::{self, Packet, Version};
use mast_core::ids::ConnId;
use mast_core::recording::{Present, Seen};
use mast_core::shard::input::Input;
use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

/// The longest text for one value, in characters.
const MAX_VALUE_CHARS: usize = 400;

/// The incomplete packet in each direction of a connection.
#[derive(Debug)]
struct Conn {
    version: Version,
    received: Vec<u8>,
    sent: Vec<u8>,
    /// Output bytes to skip: they were pending when the recording started, so they may begin inside a packet.
    unknown: usize,
}

/// Turns the events of a replay into lines of text.
#[derive(Debug, Default)]
pub struct Trace {
    conns: BTreeMap<ConnId, Conn>,
}

impl Trace {
    /// The line for a connection that existed when the recording started.
    pub fn present(&mut self, time: &str, present: &Present<'_>) -> String {
        let Present { conn, client, version, received, waiting } = *present;
        let mut out = String::new();
        let what = format!(
            "already connected: client {client:?}, MQTT {}; {waiting} bytes of output pending",
            version.name()
        );
        line(&mut out, time, &format!("{} {what}", name(conn)));
        let state = Conn { version, received: received.to_vec(), sent: Vec::new(), unknown: waiting };
        self.conns.insert(conn, state);
        out
    }

    /// The lines for one event, each prefixed with `time`.
    pub fn lines(&mut self, time: &str, seen: Seen<'_>) -> String {
        let mut out = String::new();
        match seen {
            Seen::Input(Input::Admit { conn, admission }) => {
                let identity = &admission.identity;
                let who =
                    identity.principal.as_deref().map_or_else(String::new, |p| format!(" of user {p:?}"));
                let (client, version) = (&admission.client_id, admission.version);
                let tenant = identity.tenant.0;
                let what = format!("client {client:?}{who}, tenant {tenant}, MQTT {}", version.name());
                line(&mut out, time, &format!("{} admitted: {what}", name(*conn)));
                let fresh =
                    Conn { version, received: admission.leftover.clone(), sent: Vec::new(), unknown: 0 };
                let state = self.conns.entry(*conn).insert_entry(fresh).into_mut();
                packets(&mut out, time, &format!("{} >", name(*conn)), version, &mut state.received);
            }
            Seen::Input(Input::Received { conn, bytes }) => {
                let Some(state) = self.conns.get_mut(conn) else {
                    // Only the snapshot has its protocol version and its position in a packet.
                    line(&mut out, time, &format!("{} > {} bytes", name(*conn), bytes.len()));
                    return out;
                };
                state.received.extend_from_slice(bytes);
                packets(&mut out, time, &format!("{} >", name(*conn)), state.version, &mut state.received);
            }
            Seen::Input(Input::Closed { conn }) => {
                self.conns.remove(conn);
                line(&mut out, time, &format!("{} closed", name(*conn)));
            }
            Seen::Input(Input::Ended { conn }) => {
                line(&mut out, time, &format!("{} closed its sending direction", name(*conn)));
            }
            Seen::Input(Input::Unread { conn, unread }) => {
                let what = if *unread { "reading paused" } else { "reading resumed" };
                line(&mut out, time, &format!("{} {what}", name(*conn)));
            }
            Seen::Skipped(kind) => line(&mut out, time, &format!("in  ({kind})")),
            Seen::Input(input) => line(&mut out, time, &format!("in  {}", clipped(input))),
            Seen::Effect(effect) => line(&mut out, time, &format!("out {}", clipped(effect))),
            Seen::Wrote { conn, out: output, mut n } => {
                let Some(state) = self.conns.get_mut(&conn) else { return out };
                output.for_chunks(usize::MAX, |chunk| {
                    let taken = n.min(chunk.len());
                    let unknown = taken.min(state.unknown);
                    state.unknown -= unknown;
                    state.sent.extend_from_slice(&chunk[unknown..taken]);
                    n -= taken;
                });
                packets(&mut out, time, &format!("{} <", name(conn)), state.version, &mut state.sent);
            }
        }
        out
    }
}

/// A connection's slot and generation.
fn name(conn: ConnId) -> String {
    format!("conn {}.{}", conn.idx, conn.generation)
}

fn line(out: &mut String, time: &str, text: &str) {
    // Writing to a String cannot fail.
    writeln!(out, "{time} {text}").unwrap_or_default();
}

fn clipped(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}

/// Writes a line for each complete packet in `stream`, and leaves the remainder there.
fn packets(out: &mut String, time: &str, who: &str, version: Version, stream: &mut Vec<u8>) {
    let mut at = 0;
    loop {
        match codec::cut(&stream[at..], u32::MAX) {
            Ok(Some(frame)) => {
                let text = match codec::decode(&frame, version) {
                    Ok(packet) => packet_text(&packet),
                    Err(violation) => format!("{:#04x}: {}", frame.first, violation.why),
                };
                line(out, time, &format!("{who} {text}"));
                at += frame.total;
            }
            Ok(None) => break,
            Err(violation) => {
                line(out, time, &format!("{who} {}", violation.why));
                at = stream.len();
                break;
            }
        }
    }
    stream.drain(..at);
}

fn packet_text(packet: &Packet<'_>) -> String {
    let Packet::Publish(publish) = packet else { return clipped(packet) };
    let mut text = format!("Publish {:?} QoS {}", publish.topic, publish.qos as u8);
    if publish.packet_id != 0 {
        text.push_str(&format!(" id {}", publish.packet_id));
    }
    for (set, word) in [(publish.retain, " retain"), (publish.dup, " dup")] {
        text.push_str(if set { word } else { "" });
    }
    if !publish.props.raw().is_empty() {
        text.push_str(&format!(" {}", clipped(&publish.props)));
    }
    text.push_str(&format!(", {} bytes", publish.payload.len()));
    text
}

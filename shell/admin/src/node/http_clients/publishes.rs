//! Sends the messages of many requests over one connection, and gives each its own result. No I/O.

use super::link::{Protocol, put};
use bytes::Bytes;
use mast_base::sync::lock;
use mast_config::Config;
use mast_core::codec::{Ack, Packet, Props, Publish, Reason};
use mast_core::message::QoS;
use mast_runtime::accept::local::decode;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::mpsc;

/// The most messages without a result. It is below the Receive Maximum of the broker's own clients.
const WINDOW: usize = 256;

/// Why a message is not known to be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Refused(Reason),
    /// It has not reached the broker, and never will.
    NotSent,
    /// It may have been published, or may still be.
    Unconfirmed,
}

pub(super) enum Stage {
    Unsent(Vec<u8>),
    Sent,
    Done(Result<(), Failure>),
}

/// A message on its way. Its request owns it, so dropping it withdraws and frees a message that is still waiting.
pub struct Publication(Arc<Mutex<Stage>>);

impl Publication {
    /// `packet` is a PUBLISH that has passed [`mast_core::shard::preflight::check`]. It gets another packet ID.
    pub fn new(packet: Vec<u8>) -> Publication {
        Publication(Arc::new(Mutex::new(Stage::Unsent(packet))))
    }

    pub(super) fn stage(&self) -> Weak<Mutex<Stage>> {
        Arc::downgrade(&self.0)
    }

    /// Withdraws the message if it is still waiting, and returns its result so far.
    pub fn finish(&self) -> Result<(), Failure> {
        let mut stage = lock(&self.0);
        let result = match *stage {
            Stage::Unsent(_) => Err(Failure::NotSent),
            Stage::Sent => Err(Failure::Unconfirmed),
            Stage::Done(result) => result,
        };
        *stage = Stage::Done(result);
        result
    }
}

pub(super) struct Job {
    stage: Weak<Mutex<Stage>>,
    /// The request continues once all of its jobs have dropped this.
    _unfinished: mpsc::Sender<()>,
}

impl Job {
    pub(super) fn new(publication: &Publication, unfinished: mpsc::Sender<()>) -> Job {
        Job { stage: publication.stage(), _unfinished: unfinished }
    }

    /// `None` if the message was withdrawn.
    fn take_packet(&self) -> Option<Vec<u8>> {
        let shared = self.stage.upgrade()?;
        let mut stage = lock(&shared);
        let Stage::Unsent(packet) = &mut *stage else { return None };
        let packet = std::mem::take(packet);
        *stage = Stage::Sent;
        Some(packet)
    }

    fn complete(self, reason: Reason) {
        let result = match reason {
            // The store has failed, or has not responded.
            Reason::UNSPECIFIED_ERROR => Err(Failure::Unconfirmed),
            _ if reason.is_error() => Err(Failure::Refused(reason)),
            _ => Ok(()),
        };
        if let Some(stage) = self.stage.upgrade() {
            *lock(&stage) = Stage::Done(result);
        }
    }
}

#[derive(Default)]
pub(super) struct Publishes {
    /// By packet ID. At QoS 2, an ID stays without its job from PUBREC to PUBCOMP.
    inflight: BTreeMap<u16, Option<Job>>,
    /// The QoS 0 messages. Each is followed by a PINGREQ.
    pinged: VecDeque<Job>,
    last_id: u16,
}

impl Publishes {
    fn unused_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id % u16::MAX + 1;
            if !self.inflight.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }
}

impl Protocol for Publishes {
    type Job = Job;

    fn new(_config: &Config) -> Publishes {
        Publishes::default()
    }

    fn refuse(job: Job, reason: Reason) {
        if let Some(stage) = job.stage.upgrade() {
            *lock(&stage) = Stage::Done(Err(Failure::Refused(reason)));
        }
    }

    fn has_room(&self) -> bool {
        self.inflight.len() + self.pinged.len() < WINDOW
    }

    fn is_idle(&self) -> bool {
        self.inflight.is_empty() && self.pinged.is_empty()
    }

    fn start(&mut self, job: Job, out: &mut Vec<u8>) {
        let Some(bytes) = job.take_packet() else { return };
        let Some(Packet::Publish(publish)) = decode(&bytes) else {
            return job.complete(Reason::MALFORMED_PACKET);
        };
        if publish.qos == QoS::AtMostOnce {
            out.extend_from_slice(&bytes);
            put(&Packet::PingReq, out);
            self.pinged.push_back(job);
        } else {
            let packet_id = self.unused_id();
            put(&Packet::Publish(Publish { packet_id, ..publish }), out);
            self.inflight.insert(packet_id, Some(job));
        }
    }

    fn receive(&mut self, packet: &Packet<'_>, _bytes: &Bytes, out: &mut Vec<u8>) {
        match packet {
            Packet::PubRec(ack) if !ack.reason.is_error() => {
                if let Some(job) = self.inflight.get_mut(&ack.packet_id).and_then(Option::take) {
                    job.complete(ack.reason);
                }
                let release = Ack { packet_id: ack.packet_id, reason: Reason::SUCCESS, props: Props::EMPTY };
                put(&Packet::PubRel(release), out);
            }
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => {
                if let Some(job) = self.inflight.remove(&ack.packet_id).flatten() {
                    job.complete(ack.reason);
                }
            }
            Packet::PingResp => {
                if let Some(job) = self.pinged.pop_front() {
                    job.complete(Reason::SUCCESS);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use mast_runtime::accept::local::encode;

    pub fn publication(qos: QoS) -> Publication {
        let packet_id = u16::from(qos > QoS::AtMostOnce);
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            topic: "t",
            packet_id,
            props: Props::EMPTY,
            payload: b"",
        };
        Publication::new(encode(&Packet::Publish(publish)).expect("valid"))
    }

    pub fn start(publishes: &mut Publishes, publication: &Publication) -> Vec<u8> {
        let mut out = Vec::new();
        publishes.start(Job::new(publication, mpsc::channel(1).0), &mut out);
        out
    }

    fn ack(packet_id: u16, reason: Reason) -> Ack<'static> {
        Ack { packet_id, reason, props: Props::EMPTY }
    }

    #[test]
    fn each_message_gets_its_own_result_and_qos_2_holds_its_id_until_pubcomp() {
        let mut publishes = Publishes::default();
        let all = [QoS::ExactlyOnce, QoS::AtLeastOnce, QoS::AtMostOnce, QoS::AtLeastOnce].map(publication);
        for publication in &all {
            start(&mut publishes, publication);
        }
        let mut out = Vec::new();
        for packet in [
            Packet::PingResp,
            Packet::PubRec(ack(1, Reason::SUCCESS)),
            Packet::PubAck(ack(2, Reason::NOT_AUTHORIZED)),
            Packet::PubAck(ack(3, Reason::UNSPECIFIED_ERROR)),
        ] {
            publishes.receive(&packet, &Bytes::new(), &mut out);
        }
        let refused = Err(Failure::Refused(Reason::NOT_AUTHORIZED));
        assert_eq!(
            all.each_ref().map(Publication::finish),
            [Ok(()), refused, Ok(()), Err(Failure::Unconfirmed)]
        );
        assert_eq!(decode(&out), Some(Packet::PubRel(ack(1, Reason::SUCCESS))));
        assert!(!publishes.is_idle());
        publishes.receive(&Packet::PubComp(ack(1, Reason::SUCCESS)), &Bytes::new(), &mut out);
        assert!(publishes.is_idle());
    }

    #[test]
    fn a_message_that_was_reported_as_not_sent_is_never_sent() {
        let mut publishes = Publishes::default();
        let withdrawn = publication(QoS::AtLeastOnce);
        assert_eq!(withdrawn.finish(), Err(Failure::NotSent));
        assert!(start(&mut publishes, &withdrawn).is_empty());
        let sent = publication(QoS::AtLeastOnce);
        assert!(!start(&mut publishes, &sent).is_empty());
        assert_eq!(sent.finish(), Err(Failure::Unconfirmed));
    }
}

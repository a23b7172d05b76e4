//! Subscribes to the Response Topics of many requests over one connection, and gives each its reply. No I/O.

use super::link::{Protocol, put};
use super::publishes::{Publication, Stage};
use bytes::Bytes;
use mast_base::sync::lock;
use mast_config::Config;
use mast_core::codec::{Ack, FiltersBuf, NamesBuf, Packet, Props, Publish, Reason, SubOptions};
use mast_core::codec::{Subscribe, Unsubscribe};
use mast_core::message::QoS;
use std::collections::BTreeMap;
use std::sync::{Mutex, Weak};
use tokio::sync::oneshot;

/// The most filters in one SUBSCRIBE.
const MAX_FILTERS: usize = 500;
/// At most one packet of each kind is unacknowledged.
const SUBSCRIBE_ID: u16 = 1;
const UNSUBSCRIBE_ID: u16 = 2;

/// Describes the reply to a command.
pub struct Expected {
    /// A valid topic name.
    pub topic: String,
    pub correlation: String,
    /// A message without Correlation Data also counts.
    pub accepts_uncorrelated: bool,
    /// The command is published to the same topic, so it arrives too.
    pub follows_command: bool,
}

/// The PUBLISH packet of a reply, or the reason with which the broker has closed the connection.
pub type Reply = Result<Bytes, Reason>;

type Subscribed = oneshot::Sender<Result<oneshot::Receiver<Reply>, Reason>>;

pub(super) struct Job {
    command: Weak<Mutex<Stage>>,
    expected: Expected,
    subscribed: Subscribed,
}

impl Job {
    pub(super) fn new(command: &Publication, expected: Expected, subscribed: Subscribed) -> Job {
        Job { command: command.stage(), expected, subscribed }
    }
}

struct Waiter {
    command: Weak<Mutex<Stage>>,
    expected: Expected,
    reply: oneshot::Sender<Reply>,
}

impl Waiter {
    /// Whether a message on its topic is its reply.
    fn accepts(&mut self, message: &Publish<'_>) -> bool {
        let Some(correlation) = message.props.correlation_data() else {
            return self.expected.accepts_uncorrelated
                && self.command.upgrade().is_some_and(|stage| !matches!(*lock(&stage), Stage::Unsent(_)));
        };
        if correlation != self.expected.correlation.as_bytes() {
            return false;
        }
        let is_command =
            message.props.response_topic().is_some() && std::mem::take(&mut self.expected.follows_command);
        !is_command
    }
}

/// All maps are by topic.
pub(super) struct Replies {
    /// Every request has its topic subscribed to again, so that the current rules decide.
    queued: BTreeMap<String, Vec<Job>>,
    /// The filters of the unacknowledged SUBSCRIBE.
    subscribing: BTreeMap<String, Vec<Job>>,
    /// The session's subscriptions.
    waiters: BTreeMap<String, Vec<Waiter>>,
    is_unsubscribing: bool,
    max_filters: usize,
}

impl Replies {
    fn with_max_filters(max_filters: usize) -> Replies {
        Replies {
            queued: BTreeMap::new(),
            subscribing: BTreeMap::new(),
            waiters: BTreeMap::new(),
            is_unsubscribing: false,
            max_filters,
        }
    }

    fn handle_suback(&mut self, codes: &[u8]) {
        for ((topic, jobs), code) in std::mem::take(&mut self.subscribing).into_iter().zip(codes) {
            if Reason(*code).is_error() {
                for job in jobs {
                    Replies::refuse(job, Reason(*code));
                }
                continue;
            }
            let waiters = self.waiters.entry(topic).or_default();
            for Job { command, expected, subscribed } in jobs {
                let (reply, receiver) = oneshot::channel();
                if subscribed.send(Ok(receiver)).is_ok() {
                    waiters.push(Waiter { command, expected, reply });
                }
            }
        }
    }
}

impl Protocol for Replies {
    type Job = Job;

    fn new(config: &Config) -> Replies {
        Replies::with_max_filters(config.limits.max_filters_per_subscribe.min(MAX_FILTERS))
    }

    fn refuse(job: Job, reason: Reason) {
        drop(job.subscribed.send(Err(reason)));
    }

    /// The pool of waiting requests bounds the jobs.
    fn has_room(&self) -> bool {
        true
    }

    fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.subscribing.is_empty() && self.waiters.is_empty()
    }

    fn start(&mut self, job: Job, _out: &mut Vec<u8>) {
        self.queued.entry(job.expected.topic.clone()).or_default().push(job);
    }

    fn receive(&mut self, packet: &Packet<'_>, bytes: &Bytes, out: &mut Vec<u8>) {
        match packet {
            Packet::SubAck(ack) => self.handle_suback(ack.codes),
            Packet::UnsubAck(_) => self.is_unsubscribing = false,
            Packet::Publish(message) => {
                if message.qos > QoS::AtMostOnce {
                    let ack =
                        Ack { packet_id: message.packet_id, reason: Reason::SUCCESS, props: Props::EMPTY };
                    put(&Packet::PubAck(ack), out);
                }
                let Some(waiters) = self.waiters.get_mut(message.topic) else { return };
                for waiter in waiters.extract_if(.., |waiter| waiter.accepts(message)) {
                    drop(waiter.reply.send(Ok(bytes.clone())));
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, reason: Reason) {
        for waiter in std::mem::take(&mut self.waiters).into_values().flatten() {
            drop(waiter.reply.send(Err(reason)));
        }
    }

    fn flush(&mut self, out: &mut Vec<u8>) {
        if self.queued.is_empty() || !self.subscribing.is_empty() {
            return;
        }
        let options = SubOptions { retain_handling: 2, ..SubOptions::new(QoS::AtLeastOnce) };
        let mut filters = FiltersBuf::new();
        while self.subscribing.len() < self.max_filters
            && let Some((topic, jobs)) = self.queued.pop_first()
        {
            filters.push(&topic, options).unwrap_or_default();
            self.subscribing.insert(topic, jobs);
        }
        let packet =
            Subscribe { packet_id: SUBSCRIBE_ID, props: Props::EMPTY, filters: filters.as_filters() };
        put(&Packet::Subscribe(packet), out);
    }

    /// Forgets the requests that have ended, and unsubscribes from the topics that have none left.
    fn tidy(&mut self, out: &mut Vec<u8>) {
        self.queued.retain(|_, jobs| {
            jobs.retain(|job| !job.subscribed.is_closed());
            !jobs.is_empty()
        });
        let mut unused = NamesBuf::new();
        let count = self.waiters.len();
        self.waiters.retain(|topic, waiters| {
            waiters.retain(|waiter| !waiter.reply.is_closed());
            let stays = !waiters.is_empty() || self.is_unsubscribing || self.subscribing.contains_key(topic);
            if !stays {
                unused.push(topic).unwrap_or_default();
            }
            stays
        });
        if self.waiters.len() < count {
            self.is_unsubscribing = true;
            let packet =
                Unsubscribe { packet_id: UNSUBSCRIBE_ID, props: Props::EMPTY, filters: unused.as_names() };
            put(&Packet::Unsubscribe(packet), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::publishes::Publishes;
    use super::super::publishes::tests::{publication, start};
    use super::*;
    use mast_runtime::accept::local::decode;
    use std::assert_matches;

    type Pending = oneshot::Receiver<Result<oneshot::Receiver<Reply>, Reason>>;

    fn subscribe(replies: &mut Replies, command: &Publication) -> Pending {
        let expected = Expected {
            topic: "r".to_owned(),
            correlation: "c".to_owned(),
            accepts_uncorrelated: true,
            follows_command: false,
        };
        let (subscribed, pending) = oneshot::channel();
        let mut out = Vec::new();
        replies.start(Job::new(command, expected, subscribed), &mut out);
        replies.flush(&mut out);
        assert_matches!(decode(&out), Some(Packet::Subscribe(_)));
        pending
    }

    fn deliver(replies: &mut Replies, marker: &'static str) {
        let message = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: "r",
            packet_id: 0,
            props: Props::EMPTY,
            payload: b"",
        };
        replies.receive(&Packet::Publish(message), &Bytes::from(marker), &mut Vec::new());
    }

    #[test]
    fn a_message_from_before_the_command_was_sent_is_not_its_reply() {
        let mut replies = Replies::with_max_filters(1);
        let command = publication(QoS::AtLeastOnce);
        let mut pending = subscribe(&mut replies, &command);
        replies.handle_suback(&[1]);
        let mut reply = pending.try_recv().expect("a SUBACK").expect("granted");
        deliver(&mut replies, "early");
        start(&mut Publishes::default(), &command);
        deliver(&mut replies, "late");
        assert_eq!(reply.try_recv().expect("a reply"), Ok(Bytes::from("late")));
    }

    #[test]
    fn an_unused_topic_is_unsubscribed_unless_another_request_is_subscribing_to_it() {
        let mut replies = Replies::with_max_filters(1);
        let command = publication(QoS::AtLeastOnce);
        drop(subscribe(&mut replies, &command));
        replies.handle_suback(&[1]);
        drop(subscribe(&mut replies, &command));
        let mut out = Vec::new();
        replies.tidy(&mut out);
        assert!(out.is_empty());
        replies.handle_suback(&[1]);
        replies.tidy(&mut out);
        assert_matches!(decode(&out), Some(Packet::Unsubscribe(_)));
        assert!(replies.is_idle());
    }
}

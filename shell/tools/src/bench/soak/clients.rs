//! The reconnecting publishers and subscribers of `mast soak`.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mast_core::{
    codec::{FiltersBuf, Packet, Publish, SubOptions, Subscribe},
    message::QoS,
};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{
    Soak,
    pair::{Arrival, Stamp},
};
use crate::client::{
    ClientError,
    args::ClientArgs,
    link::{Event, Link, explain, parse},
};

/// Longer than a leader election, so that an election shows as a pause rather than as a reconnect.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Publisher,
    Subscriber,
}

pub struct Client {
    soak: Arc<Soak>,
    role: Role,
    number: usize,
    args: ClientArgs,
    id: String,
    topic: String,
    next_target: usize,
}

impl Client {
    pub(super) fn new(soak: &Arc<Soak>, role: Role, number: usize) -> Client {
        let mut args = soak.args.client.clone();
        args.keep_session = role == Role::Subscriber;
        if role == Role::Publisher {
            args.session_expiry = None;
        }
        let prefix = args.id.as_deref().or(args.id_prefix.as_deref()).unwrap_or("soak");
        let letter = if role == Role::Subscriber { 's' } else { 'p' };
        let root = args.topics.first().map_or("soak", |topic| topic.trim_end_matches('/'));
        Client {
            soak: Arc::clone(soak),
            role,
            number,
            id: format!("{prefix}{:08x}-{letter}{number}", soak.id >> 32),
            // The second level selects the partition by default.
            topic: format!("{root}/{number}/{:016x}", soak.id),
            // The two clients of a pair begin on different edges.
            next_target: number + usize::from(role == Role::Subscriber),
            args,
        }
    }

    /// Tries the next address once.
    pub async fn connect(&mut self) -> Result<Link, ClientError> {
        let target = &self.soak.targets[self.next_target % self.soak.targets.len()];
        self.next_target += 1;
        let opened = in_time(Link::open(&self.args, target, &self.id, &self.soak.props)).await;
        // Only the transport's errors already name the address.
        let prefix = format!("{}:{}: ", target.host, target.port);
        opened.map_err(|e| ClientError::new(format!("{prefix}{}", e.message.trim_start_matches(&prefix))))
    }

    /// Connects and subscribes. Later connections do not subscribe again, so a lost session shows as lost messages.
    pub async fn subscribe(&mut self) -> Result<Link, ClientError> {
        let mut filters = FiltersBuf::new();
        let pushed = filters.push(&self.topic, SubOptions::new(QoS::AtLeastOnce));
        pushed.map_err(|e| ClientError::usage(format!("{}: {e}", self.topic)))?;
        let mut link = self.connect().await?;
        let props = self.soak.props.subscribe.as_props();
        link.send(&Packet::Subscribe(Subscribe { packet_id: 1, props, filters: filters.as_filters() }))
            .await?;
        let bytes = in_time(next_packet(&mut link)).await?;
        match parse(&bytes, link.version)? {
            Packet::SubAck(ack) if ack.codes == [1] => Ok(link),
            _ => Err(ClientError::new(format!("the broker refused a QoS 1 subscription to {}", self.topic))),
        }
    }

    /// Publishes or receives, and reconnects, until the run ends.
    pub async fn run(mut self, mut link: Link) {
        loop {
            let ended = match self.role {
                Role::Publisher => self.publish(link).await,
                Role::Subscriber => self.receive(link).await,
            };
            match ended {
                Ok(()) if self.role == Role::Publisher => return,
                Ok(()) => {}
                Err(error) => self.soak.pair(self.number).failed(error.message),
            }
            if self.role == Role::Publisher {
                self.soak.pair(self.number).publisher_disconnected();
            }
            link = loop {
                sleep(RECONNECT_DELAY).await;
                match self.connect().await {
                    Ok(link) => break link,
                    Err(error) => self.soak.pair(self.number).failed(error.message),
                }
            };
            self.soak.pair(self.number).reconnected();
        }
    }

    /// Replaces the session with a clean one. Returns whether any address accepted that.
    pub async fn delete_session(mut self) -> bool {
        self.args.keep_session = false;
        self.args.session_expiry = None;
        for _ in 0..self.soak.targets.len() {
            if let Ok(link) = self.connect().await {
                return in_time(link.disconnect(&self.soak.props.disconnect)).await.is_ok();
            }
        }
        false
    }

    async fn publish(&self, mut link: Link) -> Result<(), ClientError> {
        let soak = &self.soak;
        let interval = Duration::from_secs(soak.args.pairs.into()) / soak.args.rate;
        loop {
            let stamp = {
                // Deciding under the lock keeps a settled pair from beginning another message.
                let mut pair = soak.pair(self.number);
                if soak.stopping.load(Ordering::Relaxed) && !pair.has_message_in_flight() {
                    break;
                }
                pair.send(soak.clock.mono())
            };
            let next = Instant::now() + interval;
            let due = soak.clock.mono().after(interval);
            in_time(self.send(&mut link, stamp)).await?;
            soak.pair(self.number).acknowledged(soak.clock.mono(), due);
            // Reading keeps an idle connection alive.
            tokio::select! {
                () = sleep_until(next) => {}
                bytes = next_packet(&mut link) => return Err(unexpected(&parse(&bytes?, link.version)?)),
            }
        }
        link.disconnect(&soak.props.disconnect).await
    }

    /// Sends one message and waits for its PUBACK.
    async fn send(&self, link: &mut Link, stamp: Stamp) -> Result<(), ClientError> {
        let payload = stamp.encode();
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: &self.topic,
            packet_id: 1,
            props: self.soak.props.publish.as_props(),
            payload: &payload,
        };
        link.send(&Packet::Publish(publish)).await?;
        let bytes = next_packet(link).await?;
        match parse(&bytes, link.version)? {
            Packet::PubAck(ack) if ack.reason.is_error() => {
                Err(ClientError::new(format!("message refused: {}", explain(ack.reason, ack.props))))
            }
            Packet::PubAck(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Receives until `--churn` calls for a reconnect.
    async fn receive(&self, mut link: Link) -> Result<(), ClientError> {
        let end = Instant::now() + Duration::from_secs(self.soak.args.churn.unwrap_or(u32::MAX).into());
        while let Ok(bytes) = timeout_at(end, next_packet(&mut link)).await {
            let bytes = bytes?;
            let publish = match parse(&bytes, link.version)? {
                Packet::Publish(publish) => publish,
                other => return Err(unexpected(&other)),
            };
            let arrival = if publish.topic == self.topic {
                Arrival::of(publish.payload, publish.qos)
            } else {
                Arrival::Foreign
            };
            self.soak.pair(self.number).received(arrival, self.soak.clock.mono());
            if publish.qos == QoS::AtLeastOnce {
                in_time(link.acknowledge(Packet::PubAck, publish.packet_id)).await?;
            }
        }
        in_time(link.disconnect(&self.soak.props.disconnect)).await
    }
}

async fn next_packet(link: &mut Link) -> Result<Vec<u8>, ClientError> {
    match link.next().await {
        Event::Packet(bytes) => Ok(bytes),
        Event::Closed(why) => Err(ClientError::new(why)),
    }
}

async fn in_time<T>(work: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let timed_out = |_| ClientError::new(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()));
    timeout(RESPONSE_TIMEOUT, work).await.map_err(timed_out)?
}

fn unexpected(packet: &Packet<'_>) -> ClientError {
    ClientError::new(format!("the broker sent an unexpected {}", packet.packet_type().name()))
}

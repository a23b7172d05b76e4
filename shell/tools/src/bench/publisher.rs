//! A benchmark publisher, and the pacer thread that signals when messages are due.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, atomic::Ordering},
    thread::JoinHandle,
    time::Duration,
};

use mast_core::{
    codec::{Ack, Packet, Props, Publish, Reason},
    message::QoS,
    time::Mono,
};

use super::{HEADER_BYTES, Run};
use crate::client::{
    ClientError,
    link::{Event, Link, parse, qos},
};

/// The approximate size of one write.
const BATCH_BYTES: usize = 64 * 1024;

/// Starts the pacer thread if `--rate` is set. The runtime's timers are too coarse for this, at one millisecond.
pub fn pace(run: &Arc<Run>) -> Result<Option<JoinHandle<()>>, ClientError> {
    let Some(rate) = run.args.rate else { return Ok(None) };
    let run = Arc::clone(run);
    let thread = std::thread::Builder::new().name("pacer".into()).spawn(move || run_pacer(&run, rate));
    thread.map(Some).map_err(|e| ClientError::new(format!("cannot start a thread: {e}")))
}

fn run_pacer(run: &Run, rate: u32) {
    let (mut next, count) = (0u64, run.publishers.len() as u64);
    while !run.stopping.load(Ordering::Relaxed) {
        let (publisher, seq) = ((next % count) as usize, next / count);
        let due = run.due(publisher, seq, rate);
        let now = run.clock.mono();
        if due > now {
            // Sleep in short steps, to notice the end of the run.
            std::thread::sleep(Duration::from_micros(due.micros_since(now)).min(Duration::from_millis(20)));
            continue;
        }
        let publisher = &run.publishers[publisher];
        publisher.due.fetch_add(1, Ordering::Relaxed);
        publisher.wake.notify_one();
        next += 1;
    }
}

struct Publisher<'a> {
    run: &'a Run,
    link: Link,
    number: usize,
    topic: String,
    payload: Vec<u8>,
    qos: QoS,
    window: usize,
    next: u64,
    /// The due time of each unacknowledged message, by packet ID.
    in_flight: BTreeMap<u16, Mono>,
    next_id: u16,
}

/// Sends until the run is over and everything is acknowledged.
pub async fn run(run: Arc<Run>, link: Link, number: usize) -> Result<(), ClientError> {
    let mut payload = vec![b'.'; run.args.size];
    payload[..8].copy_from_slice(&run.id.to_be_bytes());
    payload[8..16].copy_from_slice(&(number as u64).to_be_bytes());
    let window = if run.args.rate.is_some() { u16::MAX } else { run.args.window };
    let mut publisher = Publisher {
        topic: format!("{}/{number}", run.root()),
        qos: qos(run.qos),
        window: usize::from(window.min(link.receive_maximum)),
        run: &run,
        link,
        number,
        payload,
        next: 0,
        in_flight: BTreeMap::new(),
        next_id: 1,
    };
    let sent = publisher.send_all().await;
    sent.map_err(|e| ClientError { message: format!("publisher {number}: {}", e.message), code: e.code })?;
    publisher.link.disconnect(&mast_core::codec::PropsBuf::new()).await
}

impl Publisher<'_> {
    async fn send_all(&mut self) -> Result<(), ClientError> {
        let run = self.run;
        loop {
            let stopping = run.stopping.load(Ordering::Relaxed);
            let mut full = false;
            while !stopping && !full && self.is_due() {
                full = self.qos > QoS::AtMostOnce && self.in_flight.len() >= self.window;
                if full || self.link.queued() >= BATCH_BYTES {
                    break;
                }
                self.publish()?;
            }
            self.link.flush().await?;
            if stopping && self.in_flight.is_empty() {
                return Ok(());
            }
            let can_continue = !stopping && !full && self.is_due();
            let wake = &run.publishers[self.number].wake;
            let event = tokio::select! {
                biased;
                event = self.link.next() => event,
                () = wake.notified() => continue,
                () = tokio::task::yield_now(), if can_continue => continue,
            };
            self.handle_incoming(event)?;
            while self.link.has_packet() {
                let event = self.link.next().await;
                self.handle_incoming(event)?;
            }
        }
    }

    fn is_due(&self) -> bool {
        self.run.args.rate.is_none()
            || self.next < self.run.publishers[self.number].due.load(Ordering::Relaxed)
    }

    fn publish(&mut self) -> Result<(), ClientError> {
        let due = match self.run.args.rate {
            Some(rate) => self.run.due(self.number, self.next, rate),
            None => self.run.clock.mono(),
        };
        self.payload[16..24].copy_from_slice(&self.next.to_be_bytes());
        self.payload[24..HEADER_BYTES].copy_from_slice(&due.0.to_be_bytes());
        let mut packet_id = 0;
        if self.qos > QoS::AtMostOnce {
            while self.in_flight.contains_key(&self.next_id) {
                self.next_id = self.next_id.checked_add(1).unwrap_or(1);
            }
            packet_id = self.next_id;
            self.next_id = self.next_id.checked_add(1).unwrap_or(1);
            self.in_flight.insert(packet_id, due);
        }
        self.next += 1;
        self.run.publishers[self.number].sent.fetch_add(1, Ordering::Relaxed);
        self.link.queue(&Packet::Publish(Publish {
            dup: false,
            qos: self.qos,
            retain: false,
            topic: &self.topic,
            packet_id,
            props: Props::EMPTY,
            payload: &self.payload,
        }))
    }

    fn handle_incoming(&mut self, event: Event) -> Result<(), ClientError> {
        let bytes = match event {
            Event::Packet(bytes) => bytes,
            Event::Closed(why) => return Err(ClientError::new(why)),
        };
        let ack = match parse(&bytes, self.link.version)? {
            Packet::PubRec(ack) if !ack.reason.is_error() => {
                let props = Props::EMPTY;
                let release = Ack { packet_id: ack.packet_id, reason: Reason::SUCCESS, props };
                return self.link.queue(&Packet::PubRel(release));
            }
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => ack,
            other => {
                let name = other.packet_type().name();
                return Err(ClientError::new(format!("the broker sent an unexpected {name} to a publisher")));
            }
        };
        let Some(due) = self.in_flight.remove(&ack.packet_id) else { return Ok(()) };
        let mine = &self.run.publishers[self.number];
        if ack.reason.is_error() {
            mine.refused.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        mine.acknowledged.fetch_add(1, Ordering::Relaxed);
        let latency = self.run.clock.mono().micros_since(due);
        self.run.acknowledgements.lock().unwrap_or_else(PoisonError::into_inner).record(latency);
        Ok(())
    }
}

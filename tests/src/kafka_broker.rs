//! One Kafka broker with one topic, for what librdkafka's mock cannot do: throttle, and add partitions. It follows the Kafka
//! protocol guide for ApiVersions 3, Metadata 4 and Produce 3.

use crate::broker::fresh_ip;
use crate::kafka::TOPIC;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// What a test can see and change.
#[derive(Debug, Default)]
pub struct State {
    /// The topic's partitions.
    pub partitions: u32,
    /// Reported with each successful write, as by a broker whose quota is exceeded (KIP-219).
    pub throttle_ms: u32,
    /// Each write's time, partition and number of records.
    pub writes: Vec<(Instant, u32, u32)>,
}

/// Its threads end with the test's process.
pub struct KafkaBroker {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn int(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("an integer"))
}

fn metadata(address: SocketAddr, partitions: u32) -> Vec<u8> {
    let [zero, one, port, count] = [0, 1, address.port().into(), partitions].map(u32::to_be_bytes);
    let (host, null, topic) = (text(&address.ip().to_string()), [0xFF; 2], text(TOPIC));
    // Throttle time; the broker's ID, host, port and rack; cluster ID; controller; the topic's error, name and internal flag.
    let head: [&[u8]; 13] =
        [&zero, &one, &one, &host, &port, &null, &null, &one, &one, &[0, 0], &topic, &[0], &count];
    // Error, index, leader, replicas and in-sync replicas.
    let partition = |index: u32| [&[0, 0][..], &index.to_be_bytes(), &one, &one, &one, &one, &one].concat();
    head.concat().into_iter().chain((0..partitions).flat_map(partition)).collect()
}

/// Handles a request with one partition and one record batch.
fn produce(body: &[u8], state: &mut State) -> Vec<u8> {
    // After the transactional ID, acks, timeout, the topic and the number of partitions.
    let at = 2 + 2 + 4 + 4 + text(TOPIC).len() + 4;
    let (partition, records) = (int(body, at), int(body, at + 8 + 57));
    state.writes.push((Instant::now(), partition, records));
    let one = 1_u32.to_be_bytes();
    // The partition's error, base offset and append time are all zero.
    [&one[..], &text(TOPIC), &one, &partition.to_be_bytes(), &[0; 18], &state.throttle_ms.to_be_bytes()]
        .concat()
}

fn serve(mut stream: TcpStream, address: SocketAddr, state: &Mutex<State>) -> std::io::Result<()> {
    loop {
        let mut size = [0; 4];
        stream.read_exact(&mut size)?;
        let mut request = vec![0; u32::from_be_bytes(size) as usize];
        stream.read_exact(&mut request)?;
        let (body, state) = (
            &request[10 + usize::from(request[9])..],
            &mut *state.lock().unwrap_or_else(PoisonError::into_inner),
        );
        let response = match request[1] {
            0 => produce(body, state),
            3 => metadata(address, state.partitions),
            _ => b"\0\0\x03\0\0\0\x03\0\x03\0\0\x03\0\x04\0\x04\0\0\0\0\0\0".to_vec(),
        };
        stream
            .write_all(&[&(4 + response.len() as u32).to_be_bytes(), &request[4..8], &response].concat())?;
    }
}

impl KafkaBroker {
    /// Starts it on loopback.
    pub fn start(partitions: u32) -> KafkaBroker {
        let listener = TcpListener::bind((fresh_ip(), 0)).expect("a free port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::new(Mutex::new(State { partitions, ..State::default() }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve(stream, address, &state));
            }
        });
        KafkaBroker { address, state }
    }

    /// The URL for a connector.
    pub fn url(&self) -> String {
        format!("kafka://{}", self.address)
    }

    /// Locks its state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! One Kafka broker with one topic, for what librdkafka's mock cannot do: throttle, add partitions and lose a leader.
//! It follows the Kafka protocol guide for ApiVersions 3, Metadata 4 and Produce 3.

use crate::broker::fresh_ip;
use crate::kafka::TOPIC;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

const LEADER_NOT_AVAILABLE: u8 = 5;
const NOT_LEADER_OR_FOLLOWER: u8 = 6;

/// What a test can see and change.
#[derive(Debug, Default)]
pub struct State {
    /// The topic's partitions.
    pub partitions: u32,
    /// A partition without a leader.
    pub leaderless: Option<u32>,
    /// Further topics, each with 30 partitions.
    pub other_topics: u32,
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

fn topic_metadata(name: &str, partitions: u32, leaderless: Option<u32>) -> Vec<u8> {
    let one = 1_u32.to_be_bytes();
    // Error, name and the internal flag.
    let mut bytes = [&[0, 0][..], &text(name), &[0], &partitions.to_be_bytes()].concat();
    for index in 0..partitions {
        let (error, leader) =
            if leaderless == Some(index) { (LEADER_NOT_AVAILABLE, [0xFF; 4]) } else { (0, one) };
        // Error, index, leader, replicas and in-sync replicas.
        bytes.extend([&[0, error][..], &index.to_be_bytes(), &leader, &one, &one, &one, &one].concat());
    }
    bytes
}

fn metadata(request: &[u8], address: SocketAddr, state: &State) -> Vec<u8> {
    // A null list asks for all topics.
    let others = if int(request, 0) == u32::MAX { state.other_topics } else { 0 };
    let [zero, one, port, count] = [0, 1, address.port().into(), 1 + others].map(u32::to_be_bytes);
    let null = [0xFF; 2];
    // Throttle time; the broker's ID, host, port and rack; cluster ID; controller.
    let mut bytes =
        [&zero[..], &one, &one, &text(&address.ip().to_string()), &port, &null, &null, &one, &count].concat();
    bytes.extend(topic_metadata(TOPIC, state.partitions, state.leaderless));
    bytes.extend((0..others).flat_map(|n| topic_metadata(&format!("other-{n}"), 30, None)));
    bytes
}

/// Handles a request with one partition and one record batch.
fn produce(body: &[u8], state: &mut State) -> Vec<u8> {
    // After the transactional ID, acks, timeout, the topic and the number of partitions.
    let at = 2 + 2 + 4 + 4 + text(TOPIC).len() + 4;
    let (partition, records) = (int(body, at), int(body, at + 8 + 57));
    let error = if state.leaderless == Some(partition) { NOT_LEADER_OR_FOLLOWER } else { 0 };
    if error == 0 {
        state.writes.push((Instant::now(), partition, records));
    }
    let one = 1_u32.to_be_bytes();
    // The partition's base offset and append time are zero.
    [
        &one[..],
        &text(TOPIC),
        &one,
        &partition.to_be_bytes(),
        &[0, error],
        &[0; 16],
        &state.throttle_ms.to_be_bytes(),
    ]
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
            3 => metadata(body, address, state),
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

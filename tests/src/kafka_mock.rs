//! A mock Kafka broker for cases that Apache Kafka cannot provide in a test, such as a throttle time that the broker does not
//! enforce itself, the metadata of tens of thousands of partitions, and the behaviour of Event Hubs. Its topic has one partition.
//!
//! It follows the Kafka protocol guide for InitProducerId 0, Metadata 4, Produce 3, SaslHandshake 1 and SaslAuthenticate 0.

use crate::broker::fresh_ip;
use crate::kafka::TOPIC;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// What a test can see and change.
#[derive(Debug, Default)]
pub struct State {
    /// Further topics, each with 30 partitions.
    pub other_topics: u32,
    /// Reported with each successful write, as by a broker whose quota is exceeded (KIP-219).
    pub throttle_ms: u32,
    /// Each write's time and number of records.
    pub writes: Vec<(Instant, u32)>,
    /// The address in the metadata, if it is not the real one.
    pub advertised: Option<SocketAddr>,
    /// Requests for a producer ID get CLUSTER_AUTHORIZATION_FAILED.
    pub refuses_producer_ids: bool,
    /// The number of producer IDs so far.
    pub producer_ids: i64,
    /// Writes with a lower producer ID get INVALID_PRODUCER_ID_MAPPING.
    pub first_known_producer_id: i64,
    /// The next write is stored, and its connection is then closed.
    pub loses_next_response: bool,
    /// The messages of SASL logins, all of which succeed.
    pub logins: Vec<String>,
    /// The producer ID, epoch and first sequence number of the last write.
    last_batch: Vec<u8>,
}

/// Event Hubs closes the connection at a larger request.
const MAX_REQUEST_BYTES: usize = 1_046_528;
const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
const INVALID_PRODUCER_ID_MAPPING: i16 = 49;

/// Its threads end with the test's process.
pub struct KafkaMock {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn int(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("an integer"))
}

fn topic_metadata(name: &str, partitions: u32) -> Vec<u8> {
    let one = 1_u32.to_be_bytes();
    // Error, name and the internal flag.
    let mut bytes = [&[0, 0][..], &text(name), &[0], &partitions.to_be_bytes()].concat();
    for index in 0..partitions {
        // Error, index, leader, replicas and in-sync replicas.
        bytes.extend([&[0, 0][..], &index.to_be_bytes(), &one, &one, &one, &one, &one].concat());
    }
    bytes
}

fn metadata(request: &[u8], address: SocketAddr, state: &State) -> Vec<u8> {
    let address = state.advertised.unwrap_or(address);
    // A null list asks for all topics.
    let others = if int(request, 0) == u32::MAX { state.other_topics } else { 0 };
    let [zero, one, port, count] = [0, 1, address.port().into(), 1 + others].map(u32::to_be_bytes);
    let null = [0xFF; 2];
    // Throttle time; the broker's ID, host, port and rack; cluster ID; controller.
    let mut bytes =
        [&zero[..], &one, &one, &text(&address.ip().to_string()), &port, &null, &null, &one, &count].concat();
    bytes.extend(topic_metadata(TOPIC, 1));
    bytes.extend((0..others).flat_map(|n| topic_metadata(&format!("other-{n}"), 30)));
    bytes
}

/// Handles a request with one partition and one record batch.
fn produce(body: &[u8], state: &mut State) -> Vec<u8> {
    // After the transactional ID, acks, timeout, the topic and the number of partitions.
    let at = 2 + 2 + 4 + 4 + text(TOPIC).len() + 4;
    let batch = &body[at + 8..];
    let identity = &batch[43..57];
    let producer_id = i64::from_be_bytes(*identity.first_chunk().expect("an ID"));
    let is_forgotten = (0..state.first_known_producer_id).contains(&producer_id);
    let is_repeated = producer_id >= 0 && state.last_batch == identity;
    if !is_forgotten && !is_repeated {
        state.writes.push((Instant::now(), int(batch, 57)));
        state.last_batch = identity.to_vec();
    }
    let error = if is_forgotten { INVALID_PRODUCER_ID_MAPPING } else { 0 };
    let one = 1_u32.to_be_bytes();
    // The partition's index, base offset and append time are zero.
    let partition = [&[0; 4][..], &error.to_be_bytes(), &[0; 8 + 8]].concat();
    [&one[..], &text(TOPIC), &one, &partition, &state.throttle_ms.to_be_bytes()].concat()
}

fn producer_id(state: &mut State) -> Vec<u8> {
    let (error, id) =
        if state.refuses_producer_ids { (CLUSTER_AUTHORIZATION_FAILED, -1) } else { (0, state.producer_ids) };
    state.producer_ids += i64::from(error == 0);
    // Throttle time, error, producer ID and epoch.
    [&[0; 4][..], &error.to_be_bytes(), &id.to_be_bytes(), &[0; 2]].concat()
}

fn login(body: &[u8], state: &mut State) -> Vec<u8> {
    state.logins.push(String::from_utf8_lossy(&body[4..]).into_owned());
    // No error, a null message and no challenge.
    vec![0, 0, 0xFF, 0xFF, 0, 0, 0, 0]
}

fn serve(mut stream: TcpStream, address: SocketAddr, state: &Mutex<State>) -> std::io::Result<()> {
    loop {
        let mut size = [0; 4];
        stream.read_exact(&mut size)?;
        let mut request = vec![0; u32::from_be_bytes(size) as usize];
        if request.len() > MAX_REQUEST_BYTES {
            return Ok(());
        }
        stream.read_exact(&mut request)?;
        let (body, state) = (
            &request[10 + usize::from(request[9])..],
            &mut *state.lock().unwrap_or_else(PoisonError::into_inner),
        );
        let response = match request[1] {
            0 => produce(body, state),
            3 => metadata(body, address, state),
            // No error, and an empty list of mechanisms.
            17 => vec![0; 2 + 4],
            22 => producer_id(state),
            36 => login(body, state),
            other => panic!("unexpected request {other}"),
        };
        if request[1] == 0 && std::mem::take(&mut state.loses_next_response) {
            return Ok(());
        }
        stream
            .write_all(&[&(4 + response.len() as u32).to_be_bytes(), &request[4..8], &response].concat())?;
    }
}

impl KafkaMock {
    /// Starts it on loopback.
    pub fn start() -> KafkaMock {
        let listener = TcpListener::bind((fresh_ip(), 0)).expect("a free port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve(stream, address, &state));
            }
        });
        KafkaMock { address, state }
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

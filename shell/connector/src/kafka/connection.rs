//! An authenticated connection to one broker, with one request at a time.

use super::api::{Api, check_lists};
use crate::http::oauth::Token;
use crate::resources::{FREE_BYTES, Sockets};
use crate::{Account, Failure, Target, dial};
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use mast_config::connector::{Address, Sasl};
use mast_net::listen::outbound::Io;
use rsasl::prelude::{Mechname, SASLClient, SASLConfig};
use std::io::ErrorKind;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The password is hashed this often without yielding. Kafka allows 16,384.
const MAX_SCRAM_ITERATIONS: u64 = 65_536;
const TLS_ALERT: usize = 0x1503;

/// What a connection needs from its connector.
#[derive(Clone)]
pub(super) struct Client {
    pub target: Arc<Target>,
    pub account: Arc<Account>,
    pub token: Arc<Token>,
}

pub(super) struct Connection {
    client: Client,
    stream: Box<dyn Io>,
    correlation_id: i32,
    _socket: Sockets,
}

/// The highest iteration count in a SCRAM challenge.
fn scram_iterations(challenge: &[u8]) -> u64 {
    let count = |text: &str| {
        let digits = text.trim_start_matches('+').bytes().take_while(u8::is_ascii_digit);
        digits.fold(0, |count: u64, digit| count.saturating_mul(10).saturating_add((digit - b'0').into()))
    };
    String::from_utf8_lossy(challenge).split(",i=").skip(1).map(count).max().unwrap_or(0)
}

impl Connection {
    pub async fn open(client: &Client, address: &Address) -> Result<Connection, Failure> {
        let Client { target, account, token } = client;
        let socket = account.sockets(1)?;
        let bearer = token.header(target, None).await?;
        let stream = dial::open(target, address).await?;
        let mut connection =
            Connection { client: client.clone(), stream, correlation_id: 0, _socket: socket };
        let keys = &target.connector.keys;
        if let Some(bearer) = bearer {
            connection.select_mechanism("OAUTHBEARER").await?;
            let mut message = [b"n,,\x01auth=".as_slice(), bearer.as_bytes(), b"\x01".as_slice()].concat();
            for extension in &keys.oauth_extensions {
                message.extend(extension.bytes().chain([1]));
            }
            message.push(1);
            // RFC 7628 reports a refusal as a challenge.
            if !connection.authenticate(message).await?.is_empty() {
                token.header(target, Some(&bearer)).await?;
                return Err(Failure::new(
                    "it refused the OAuth token: check oauth_scope, oauth_audience and oauth_extensions",
                ));
            }
        } else if let Some(username) = &keys.username {
            let password = keys.password.as_deref().unwrap_or_default();
            let mechanism = keys.sasl.as_str().to_ascii_uppercase();
            connection.select_mechanism(&mechanism).await?;
            if keys.sasl == Sasl::Plain {
                connection.authenticate(format!("\0{username}\0{password}").into_bytes()).await?;
            } else {
                connection.scram(&mechanism, username, password).await?;
            }
        }
        Ok(connection)
    }

    async fn select_mechanism(&mut self, name: &str) -> Result<(), Failure> {
        let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(name.to_owned()));
        match ResponseError::try_from_code(self.call(&request).await?.error_code) {
            None => Ok(()),
            Some(error) => {
                Err(Failure::new(format!("this port does not offer the login {name} ({error:?})")))
            }
        }
    }

    async fn authenticate(&mut self, message: Vec<u8>) -> Result<Bytes, Failure> {
        let response = self.call(&SaslAuthenticateRequest::default().with_auth_bytes(message.into())).await?;
        match ResponseError::try_from_code(response.error_code) {
            None => Ok(response.auth_bytes),
            Some(error) => Err(Failure::new(format!("it refused the login ({error:?})"))),
        }
    }

    async fn scram(&mut self, mechanism: &str, username: &str, password: &str) -> Result<(), Failure> {
        let config =
            SASLConfig::with_credentials(None, username.into(), password.into()).map_err(Failure::new)?;
        let name = Mechname::parse(mechanism.as_bytes()).map_err(Failure::new)?;
        let mut session = SASLClient::new(config).start_suggested(&[name]).map_err(Failure::new)?;
        let mut first = Vec::new();
        session.step(None, &mut first).map_err(Failure::new)?;
        let challenge = self.authenticate(first).await?;
        if scram_iterations(&challenge) > MAX_SCRAM_ITERATIONS {
            return Err(Failure::new(format!(
                "SCRAM exceeds the limit of {MAX_SCRAM_ITERATIONS} iterations"
            )));
        }
        let mut proof = Vec::new();
        session.step(Some(&challenge[..]), &mut proof).map_err(Failure::new)?;
        let signature = self.authenticate(proof).await?;
        session.step(Some(&signature[..]), &mut std::io::sink()).map(drop).map_err(Failure::new)
    }

    /// The connection is unusable after an error or a cancellation.
    pub async fn call<A: Api>(&mut self, request: &A) -> Result<A::Response, Failure> {
        self.send(request).await?;
        let size = self.read_size().await?;
        let account = &self.client.account;
        let memory = if size > FREE_BYTES { Some(account.reserve_inbound(size).await) } else { None };
        let mut frame = Vec::new();
        let mut rest = AsyncReadExt::take(&mut self.stream, size as u64);
        tokio::select! {
            read = rest.read_to_end(&mut frame) => read.map_err(Failure::new)?,
            failure = account.revoked(memory.as_ref()) => return Err(failure),
        };
        let mut frame = Bytes::from(frame);
        if frame.len() < size || frame.try_get_i32().ok() != Some(self.correlation_id) {
            return Err(Failure::new("a response is truncated or belongs to no request"));
        }
        check_lists(&mut &frame[..], A::LAYOUT).map_err(Failure::new)?;
        A::Response::decode(&mut frame, A::VERSION).map_err(Failure::new)
    }

    async fn send<A: Api>(&mut self, request: &A) -> Result<(), Failure> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(A::KEY as i16)
            .with_request_api_version(A::VERSION)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_string(self.client.target.identity.clone())));
        let mut frame = BytesMut::zeroed(4);
        header.encode(&mut frame, 1).map_err(Failure::new)?;
        request.encode(&mut frame, A::VERSION).map_err(Failure::new)?;
        let size = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&size.to_be_bytes());
        self.stream.write_all(&frame).await.map_err(Failure::new)?;
        self.stream.flush().await.map_err(Failure::new)
    }

    async fn read_size(&mut self) -> Result<usize, Failure> {
        let size = self.stream.read_u32().await.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset if self.correlation_id == 1 => Failure::new(
                "it closed the connection: check whether this port needs a login (username and password) or TLS (a kafkas URL)",
            ),
            ErrorKind::UnexpectedEof => Failure::new("it closed the connection"),
            _ => Failure::new(error),
        })? as usize;
        if size >> 16 == TLS_ALERT {
            return Err(Failure::new("this port needs TLS: use a kafkas URL"));
        }
        if size > MAX_RESPONSE_BYTES {
            return Err(Failure::new(format!(
                "a response of {size} bytes exceeds the limit of {MAX_RESPONSE_BYTES} bytes"
            )));
        }
        Ok(size)
    }
}

//! The socket of a connection before CONNACK. It is registered with the acceptor's runtime only if it has to be waited for;
//! a CONNECT that has already arrived costs no registration.

use mast_net::listen::socket::{ReadOutcome, Registered, Socket};
use std::future::poll_fn;
use std::io::{self, IoSlice};

/// Bytes read at a time.
pub(super) const READ_BYTES: usize = 4096;

pub(super) enum NewSocket {
    Unregistered(Socket),
    Registered(Registered),
    /// Registering failed, which closed it.
    Closed,
}

impl NewSocket {
    pub fn into_registered(self) -> io::Result<Registered> {
        match self {
            NewSocket::Unregistered(socket) => socket.register(),
            NewSocket::Registered(socket) => Ok(socket),
            NewSocket::Closed => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    pub fn into_unregistered(self) -> io::Result<Socket> {
        match self {
            NewSocket::Unregistered(socket) => Ok(socket),
            other => other.into_registered()?.unregister(),
        }
    }

    pub fn registered(&mut self) -> io::Result<&Registered> {
        *self = NewSocket::Registered(std::mem::replace(self, NewSocket::Closed).into_registered()?);
        let NewSocket::Registered(socket) = self else { return Err(io::ErrorKind::NotConnected.into()) };
        Ok(socket)
    }

    /// Waits for bytes and appends them. Returns false once the peer has closed the connection.
    pub async fn receive(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        if let NewSocket::Unregistered(socket) = self {
            let mut block = [0; READ_BYTES];
            if let Some(read) = socket.read_pending(&mut block) {
                into.extend_from_slice(&block[..read]);
                return Ok(true);
            }
        }
        let socket = self.registered()?;
        loop {
            poll_fn(|cx| socket.poll_readable(cx)).await?;
            let mut block = [0; READ_BYTES];
            match socket.read(&mut block)? {
                ReadOutcome::Bytes(read) | ReadOutcome::Last(read) => {
                    into.extend_from_slice(&block[..read]);
                    return Ok(true);
                }
                ReadOutcome::Nothing => {}
                ReadOutcome::End => return Ok(false),
            }
        }
    }

    /// Writes all of `bytes`.
    pub async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let socket = self.registered()?;
            match socket.write(&[IoSlice::new(bytes)]) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|cx| socket.poll_writable(cx)).await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

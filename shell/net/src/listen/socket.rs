//! A stream socket before and after it is registered with a runtime. It is a TCP or Unix socket, or a [`Stream`] in memory
//! or on a simulated network.

use rustix::io::Errno;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream as StdUnix;
use std::task::{Context, Poll};
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

#[cfg(not(target_vendor = "apple"))]
const NO_SIGPIPE: rustix::net::SendFlags = rustix::net::SendFlags::NOSIGNAL;
/// Accepted sockets have `SO_NOSIGPIPE` instead.
#[cfg(target_vendor = "apple")]
const NO_SIGPIPE: rustix::net::SendFlags = rustix::net::SendFlags::empty();

/// A socket that is not registered with any runtime, so it can move between threads.
#[derive(Debug)]
pub enum Socket {
    /// TCP.
    Tcp(std::net::TcpStream),
    /// Unix domain.
    Unix(StdUnix),
    /// A stream in memory or on a simulated network.
    Other(Box<dyn Stream>),
}

/// A socket that is registered with a runtime.
#[derive(Debug)]
pub enum Registered {
    /// TCP.
    Tcp(TcpStream),
    /// Unix domain.
    Unix(UnixStream),
    /// A stream in memory or on a simulated network.
    Other(Box<dyn Stream>),
}

/// A stream that is not an operating system socket. Its methods match those of [`Registered`].
#[expect(missing_docs, reason = "see `Registered`")]
pub trait Stream: std::fmt::Debug + Send + Sync {
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
    fn read(&self, buffer: &mut [u8]) -> io::Result<ReadOutcome>;
    fn write(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize>;
    fn is_dead(&self) -> bool;
    fn finish(&self) -> io::Result<()>;
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// This many bytes were read, and the socket may have more.
    Bytes(usize),
    /// This many bytes were read, fewer than requested, so the socket is now empty.
    Last(usize),
    /// No bytes are available now.
    Nothing,
    /// The peer has closed its sending direction.
    End,
}

impl Socket {
    /// Writes a few bytes immediately, without a runtime.
    ///
    /// # Errors
    /// The write fails, or the socket cannot take all the bytes now.
    pub fn write_now(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Socket::Tcp(s) => io::Write::write_all(&mut { s }, bytes),
            Socket::Unix(s) => io::Write::write_all(&mut { s }, bytes),
            Socket::Other(s) if s.write(&[IoSlice::new(bytes)])? == bytes.len() => Ok(()),
            Socket::Other(_) => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Reads input that has already arrived, without a runtime. `None` if there is none.
    pub fn read_pending(&self, buffer: &mut [u8]) -> Option<usize> {
        match self {
            Socket::Tcp(s) => recv(s, buffer).ok().filter(|read| *read > 0),
            Socket::Unix(_) | Socket::Other(_) => None,
        }
    }

    /// Registers with the runtime of the calling thread.
    ///
    /// # Errors
    /// The runtime cannot register the socket, for example for lack of memory.
    pub fn register(self) -> io::Result<Registered> {
        match self {
            Socket::Tcp(s) => TcpStream::from_std(s).map(Registered::Tcp),
            Socket::Unix(s) => UnixStream::from_std(s).map(Registered::Unix),
            Socket::Other(s) => Ok(Registered::Other(s)),
        }
    }
}

fn recv(fd: impl rustix::fd::AsFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    loop {
        match rustix::net::recv(&fd, &mut *buffer, rustix::net::RecvFlags::empty()) {
            Ok((n, _)) => return Ok(n),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
    }
}

impl Registered {
    /// Deregisters the socket from its runtime.
    ///
    /// # Errors
    /// The runtime cannot deregister the socket.
    pub fn unregister(self) -> io::Result<Socket> {
        match self {
            Registered::Tcp(s) => s.into_std().map(Socket::Tcp),
            Registered::Unix(s) => s.into_std().map(Socket::Unix),
            Registered::Other(s) => Ok(Socket::Other(s)),
        }
    }

    /// Moves the registration to the calling thread's runtime. After an error it is unchanged.
    pub fn register_here(&mut self) -> io::Result<()> {
        *self = match self {
            Registered::Tcp(s) => Socket::Tcp(s.as_fd().try_clone_to_owned()?.into()),
            Registered::Unix(s) => Socket::Unix(s.as_fd().try_clone_to_owned()?.into()),
            Registered::Other(_) => return Ok(()),
        }
        .register()?;
        Ok(())
    }

    /// Ready if a read may succeed; otherwise registers the waker.
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Registered::Tcp(s) => s.poll_read_ready(cx),
            Registered::Unix(s) => s.poll_read_ready(cx),
            Registered::Other(s) => s.poll_readable(cx),
        }
    }

    /// Ready if a write may succeed; otherwise registers the waker.
    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Registered::Tcp(s) => s.poll_write_ready(cx),
            Registered::Unix(s) => s.poll_write_ready(cx),
            Registered::Other(s) => s.poll_writable(cx),
        }
    }

    /// Reads once. A short read shows that the socket is empty, which saves another system call.
    ///
    /// # Errors
    /// A socket error.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
        let mut outcome = ReadOutcome::Nothing;
        let full = buffer.len();
        let mut once = |result: Result<usize, Errno>| -> io::Result<()> {
            match result {
                Ok(0) => {
                    outcome = ReadOutcome::End;
                    Ok(())
                }
                Ok(n) if n < full => {
                    outcome = ReadOutcome::Last(n);
                    // This makes tokio clear the readiness; the next segment sets it again.
                    Err(io::ErrorKind::WouldBlock.into())
                }
                Ok(n) => {
                    outcome = ReadOutcome::Bytes(n);
                    Ok(())
                }
                Err(error) => Err(error.into()),
            }
        };
        let result = match self {
            Registered::Tcp(s) => s.try_io(Interest::READABLE, || once(recv(s, buffer))),
            Registered::Unix(s) => s.try_io(Interest::READABLE, || once(recv(s, buffer))),
            Registered::Other(s) => return s.read(buffer),
        };
        match result {
            Ok(()) => Ok(outcome),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(outcome),
            Err(error) => Err(error),
        }
    }

    /// Reads input that the runtime may not have reported yet. `None` if there is none.
    pub fn read_pending(&self, buffer: &mut [u8]) -> Option<usize> {
        let read = match self {
            Registered::Tcp(s) => recv(s, buffer).ok()?,
            Registered::Unix(s) => recv(s, buffer).ok()?,
            Registered::Other(s) => match s.read(buffer).ok()? {
                ReadOutcome::Bytes(n) | ReadOutcome::Last(n) => n,
                ReadOutcome::Nothing | ReadOutcome::End => 0,
            },
        };
        (read > 0).then_some(read)
    }

    /// Writes once.
    ///
    /// # Errors
    /// A socket error, or `WouldBlock` if the socket is full.
    pub fn write(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        // A new socket is writable before the runtime has reported that.
        if let (Registered::Tcp(s), [one]) = (self, chunks)
            && let Ok(written) = rustix::net::send(s, one, NO_SIGPIPE)
        {
            return Ok(written);
        }
        match (self, chunks) {
            (Registered::Tcp(s), [one]) => s.try_write(one),
            (Registered::Tcp(s), _) => s.try_write_vectored(chunks),
            (Registered::Unix(s), [one]) => s.try_write(one),
            (Registered::Unix(s), _) => s.try_write_vectored(chunks),
            (Registered::Other(s), _) => s.write(chunks),
        }
    }

    /// Whether the connection is closed in both directions: it was reset, or both sides sent a FIN. The peer's FIN alone
    /// does not count, because unread bytes may precede it.
    pub fn is_dead(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        // poll(2) reports hang-ups and errors even if no event is requested.
        let mut fds = match self {
            Registered::Tcp(s) => [PollFd::new(s, PollFlags::empty())],
            Registered::Unix(s) => [PollFd::new(s, PollFlags::empty())],
            Registered::Other(s) => return s.is_dead(),
        };
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        // If poll(2) fails, assume that the connection is alive.
        poll(&mut fds, Some(&at_once)).is_ok() && fds[0].revents().intersects(PollFlags::HUP | PollFlags::ERR)
    }

    /// Sends a FIN.
    ///
    /// # Errors
    /// A socket error, for example if the peer has already closed the connection.
    pub fn finish(&self) -> io::Result<()> {
        match self {
            Registered::Tcp(s) => rustix::net::shutdown(s, rustix::net::Shutdown::Write),
            Registered::Unix(s) => rustix::net::shutdown(s, rustix::net::Shutdown::Write),
            Registered::Other(s) => return s.finish(),
        }
        .map_err(Into::into)
    }
}

impl Socket {
    /// Shuts down both directions.
    ///
    /// # Errors
    /// A socket error.
    pub fn shutdown(&self) -> io::Result<()> {
        match self {
            Socket::Tcp(s) => s.shutdown(Shutdown::Both),
            Socket::Unix(s) => s.shutdown(Shutdown::Both),
            Socket::Other(s) => s.finish(),
        }
    }
}

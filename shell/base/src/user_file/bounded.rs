//! Reads a path that may name a huge file, a device or a pipe, in bounded memory and without waiting forever.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use zeroize::Zeroizing;

/// How long a named pipe may be without a writer.
const WRITER_TIMEOUT: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };
/// How long a writer may pause. It could be a password manager that prompts its user.
const READ_TIMEOUT: Timespec = Timespec { tv_sec: 30, tv_nsec: 0 };

/// The maximum size of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit {
    mebibytes: u64,
}

impl Limit {
    /// Secrets, tokens, key sets and images. Also anything read from a device.
    pub const SMALL: Limit = Limit::mebibytes(1);
    pub const USER_CSV: Limit = Limit::mebibytes(32);
    /// Configuration, password, ACL, rule and PEM files.
    pub const TEXT: Limit = Limit::mebibytes(128);
    /// The largest MQTT packet.
    pub const PAYLOAD: Limit = Limit::mebibytes(256);

    pub const fn mebibytes(mebibytes: u64) -> Limit {
        Limit { mebibytes }
    }

    pub const fn bytes(self) -> u64 {
        self.mebibytes << 20
    }

    pub fn check(self, size: u64) -> io::Result<()> {
        if size > self.bytes() {
            return Err(io::Error::new(ErrorKind::FileTooLarge, format!("larger than the limit of {self}")));
        }
        Ok(())
    }

    /// Reads a stream to its end.
    pub fn read_from(self, input: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
        self.read_sized(input, 0)
    }

    /// Reads a file, device or pipe to its end.
    pub fn read(self, path: impl AsRef<Path>) -> io::Result<Zeroizing<Vec<u8>>> {
        let input = Input::open(path)?;
        let metadata = input.file.metadata()?;
        let is_device = metadata.file_type().is_char_device() || metadata.file_type().is_block_device();
        if !is_device {
            return self.read_sized(input, if metadata.is_file() { metadata.len() } else { 0 });
        }
        self.min(Limit::SMALL).read_from(input).map_err(|error| match error.kind() {
            ErrorKind::FileTooLarge => {
                io::Error::new(error.kind(), format!("a device, not a regular file, and {error}"))
            }
            _ => error,
        })
    }

    /// Reads a text file. See [`super::decode`].
    pub fn read_text(self, path: impl AsRef<Path>) -> io::Result<String> {
        Ok(super::decode(&self.read(path)?)?)
    }

    fn read_sized(self, mut input: impl Read, expected: u64) -> io::Result<Zeroizing<Vec<u8>>> {
        self.check(expected)?;
        let mut bytes = Zeroizing::new(Vec::new());
        bytes.try_reserve_exact(usize::try_from(expected).unwrap_or(usize::MAX))?;
        // The byte after the limit is read separately, or it would double the buffer.
        let size = input.by_ref().take(self.bytes()).read_to_end(&mut bytes)? as u64;
        if size == self.bytes() {
            self.check(size + io::copy(&mut input.take(1), &mut io::sink())?)?;
        }
        Ok(bytes)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB", self.mebibytes)
    }
}

/// An open file whose reads time out, unless it is a terminal.
pub struct Input {
    file: File,
    /// The file is a pipe that has not been read yet. Until a writer opens it, a read would report end of file.
    awaits_writer: bool,
}

impl Input {
    pub fn open(path: impl AsRef<Path>) -> io::Result<Input> {
        // Without NONBLOCK, opening a named pipe waits for a writer.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path.as_ref(), flags, Mode::empty())?);
        Ok(Input { awaits_writer: file.metadata()?.file_type().is_fifo(), file })
    }

    /// Waits for data or the end of the input. Returns false after the timeout.
    fn wait(&self, timeout: Option<&Timespec>) -> io::Result<bool> {
        Ok(rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&self.file, PollFlags::IN)], timeout))? > 0)
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let timed_out = |message: String| Err(io::Error::new(ErrorKind::TimedOut, message));
        let mut writer_timed_out =
            std::mem::take(&mut self.awaits_writer) && !self.wait(Some(&WRITER_TIMEOUT))?;
        loop {
            match self.file.read(buffer) {
                Ok(0) if writer_timed_out => {
                    return timed_out("a named pipe (FIFO) without a writer, not a regular file".into());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => writer_timed_out = false,
                result => return result,
            }
            if !self.wait((!self.file.is_terminal()).then_some(&READ_TIMEOUT))? {
                return timed_out(format!("no data within the limit of {} seconds", READ_TIMEOUT.tv_sec));
            }
        }
    }
}

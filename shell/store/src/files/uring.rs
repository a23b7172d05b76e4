//! Direct, synchronous writes through io_uring.
#![expect(unsafe_code, reason = "the kernel reads a write's buffer after the call has returned")]

use super::{BLOCK, DirectWriter, MAX_DIRECT_BYTES};
use io_uring::{IoUring, opcode, types};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

/// The pause before another attempt to wait for a write, if the kernel refuses one.
const RETRY: Duration = Duration::from_millis(1);

#[repr(align(4096))]
struct Aligned([u8; MAX_DIRECT_BYTES]);

const _: () = assert!(align_of::<Aligned>() == BLOCK);

pub(super) struct UringWriter {
    /// `None` after it has refused a submission, which then stays queued in it.
    ring: Option<IoUring>,
    dir: PathBuf,
    file: Option<OwnedFd>,
    /// Neither changed nor freed while a write is running.
    buffer: Box<Aligned>,
    /// The length of that write.
    running: Option<usize>,
}

impl UringWriter {
    pub fn new(dir: PathBuf) -> io::Result<UringWriter> {
        let buffer = Box::new(Aligned([0; MAX_DIRECT_BYTES]));
        Ok(UringWriter { ring: Some(IoUring::new(1)?), dir, file: None, buffer, running: None })
    }
}

impl DirectWriter for UringWriter {
    fn open(&mut self, name: &str) -> io::Result<()> {
        self.file = None;
        let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::DSYNC | OFlags::CLOEXEC;
        self.file = Some(rustix::fs::open(self.dir.join(name), flags, Mode::empty())?);
        Ok(())
    }

    fn start(&mut self, blocks: &[u8], offset: u64) -> io::Result<()> {
        let (Some(ring), Some(file), None) = (&mut self.ring, &self.file, self.running) else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let buffer = self.buffer.0.get_mut(..blocks.len()).ok_or(io::ErrorKind::InvalidInput)?;
        buffer.copy_from_slice(blocks);
        let write = opcode::Write::new(types::Fd(file.as_raw_fd()), buffer.as_ptr(), buffer.len() as u32);
        // SAFETY: `running` keeps the buffer unchanged until the completion, for which `drop` waits too. If the submission
        // fails, the kernel has not taken the entry, and the ring is not entered again.
        let queued = unsafe { ring.submission().push(&write.offset(offset).build()) };
        if queued.is_err() || !matches!(ring.submit(), Ok(1)) {
            self.ring = None;
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.running = Some(blocks.len());
        Ok(())
    }

    fn poll(&mut self) -> Option<io::Result<()>> {
        let result = self.ring.as_mut()?.completion().next()?.result();
        let expected = self.running.take();
        Some(match usize::try_from(result) {
            Ok(written) if Some(written) == expected => Ok(()),
            Ok(_) => Err(io::ErrorKind::WriteZero.into()),
            Err(_) => match Errno::from_raw_os_error(-result) {
                // An old kernel or an unusual file system, or the submitting thread has ended.
                Errno::INVAL | Errno::OPNOTSUPP | Errno::AGAIN | Errno::CANCELED => {
                    Err(io::ErrorKind::Unsupported.into())
                }
                errno => Err(errno.into()),
            },
        })
    }

    fn wait(&mut self) -> io::Result<()> {
        while self.running.is_some() {
            if let Some(result) = self.poll() {
                return result;
            }
            let waited = self.ring.as_ref().map(|ring| ring.submit_and_wait(1));
            if matches!(waited, Some(Err(error)) if error.kind() != io::ErrorKind::Interrupted) {
                std::thread::sleep(RETRY);
            }
        }
        Err(io::ErrorKind::Unsupported.into())
    }

    fn completions(&self) -> Option<OwnedFd> {
        self.ring.as_ref()?.as_fd().try_clone_to_owned().ok()
    }
}

impl Drop for UringWriter {
    fn drop(&mut self) {
        // Only the end of a running write matters here.
        self.wait().unwrap_or_default();
    }
}

//! The embedded store's file layer. The few operations that the store needs are traits, so that tests can lose, tear
//! and corrupt writes.
//!
//! All files of a store are in one directory and are identified by file name.

pub mod fault;
pub mod os;
pub mod overlay;
#[cfg(target_os = "linux")]
mod uring;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// One open file. All methods may be called from several threads.
pub trait File: Send + Sync {
    /// Writes all of `data` at `offset`.
    ///
    /// # Errors
    /// Any file system error. Part of the data may have been written.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Fills `buf` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before `buf` is full.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Size in bytes.
    ///
    /// # Errors
    /// Any file system error.
    fn len(&self) -> io::Result<u64>;

    /// True if the file has no bytes.
    ///
    /// # Errors
    /// Any file system error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file, or extends it with zeros without reserving disk space.
    ///
    /// # Errors
    /// Any file system error.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Extends the file to `len` bytes and reserves the space, so that later writes below `len` cannot fail on a full
    /// disk.
    ///
    /// # Errors
    /// `StorageFull` if there is no space. The file is then unusable.
    fn preallocate(&self, len: u64) -> io::Result<()>;

    /// Returns once all data written before is on stable storage (`fdatasync`).
    ///
    /// # Errors
    /// After an error, everything written since the last successful sync is in doubt, even if a later sync succeeds.
    /// The caller must stop using the file.
    fn sync_data(&self) -> io::Result<()>;
}

/// The unit of a [`DirectWriter`], in bytes.
pub(crate) const BLOCK: usize = 4096;
/// The most that it writes at once.
pub(crate) const MAX_DIRECT_BYTES: usize = 4 * BLOCK;

/// Writes whole blocks to stable storage without the page cache, and without waiting. One write runs at a time.
pub trait DirectWriter: Send + Sync {
    /// Chooses the file for the following writes. This may block.
    fn open(&mut self, name: &str) -> io::Result<()>;

    /// Starts a write. After an error, nothing was written.
    fn start(&mut self, blocks: &[u8], offset: u64) -> io::Result<()>;

    /// The result of the running write, or `None` if it has not ended. `Unsupported` means that nothing was written. Any other
    /// error is like that of [`File::sync_data`].
    fn poll(&mut self) -> Option<io::Result<()>>;

    /// Like [`DirectWriter::poll`], but blocks.
    fn wait(&mut self) -> io::Result<()>;

    /// A descriptor that becomes readable when a write ends.
    fn completions(&self) -> Option<OwnedFd>;
}

/// Held while a store uses its directory.
pub trait Lock: Send + Sync {}

/// One directory.
pub trait Files: Send + Sync {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or any other file system error.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Creates an empty file for reading and writing. An existing file is truncated.
    ///
    /// # Errors
    /// Any file system error.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Renames a file, replacing `to`.
    ///
    /// # Errors
    /// Any file system error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Any file system error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns once all creations, renames and removals are on stable storage.
    ///
    /// # Errors
    /// Any file system error.
    fn sync_dir(&self) -> io::Result<()>;

    /// Names of all files, sorted.
    ///
    /// # Errors
    /// Any file system error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Bytes that can still be allocated.
    ///
    /// # Errors
    /// Any file system error.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Locks the directory against a second store, until the guard is dropped or the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is already held.
    fn lock(&self) -> io::Result<Box<dyn Lock>>;

    /// The file's path, for error messages and logs.
    fn describe(&self, name: &str) -> String;

    /// `None` if the system offers no such writes.
    fn direct_writer(&self) -> Option<Box<dyn DirectWriter>> {
        None
    }
}

/// Whether the error means that the disk is full, which may be temporary.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

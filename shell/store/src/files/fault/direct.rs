//! Direct writes to a [`FaultFiles`]. Each is a write and a sync, so a crash can tear it, and either can fail.

use super::FaultFiles;
use crate::files::{BLOCK, DirectWriter, File, Files, MAX_DIRECT_BYTES};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

pub(super) struct FaultWriter {
    files: FaultFiles,
    file: Option<Arc<dyn File>>,
    /// The blocks and the offset of a write, which happens when its result is requested.
    running: Option<(Vec<u8>, u64)>,
}

impl FaultWriter {
    pub const fn new(files: FaultFiles) -> FaultWriter {
        FaultWriter { files, file: None, running: None }
    }
}

impl DirectWriter for FaultWriter {
    fn open(&mut self, name: &str) -> io::Result<()> {
        self.file = Some(self.files.open(name)?);
        Ok(())
    }

    fn start(&mut self, blocks: &[u8], offset: u64) -> io::Result<()> {
        assert!(self.running.is_none() && blocks.len() <= MAX_DIRECT_BYTES);
        assert!(blocks.len().is_multiple_of(BLOCK) && offset.is_multiple_of(BLOCK as u64));
        self.running = Some((blocks.to_vec(), offset));
        Ok(())
    }

    fn poll(&mut self) -> Option<io::Result<()>> {
        let (blocks, offset) = self.running.take()?;
        let file = self.file.as_ref()?;
        Some(file.write_at(&blocks, offset).and_then(|()| file.sync_data()))
    }

    fn wait(&mut self) -> io::Result<()> {
        self.poll().unwrap_or_else(|| Err(io::ErrorKind::Unsupported.into()))
    }

    fn completions(&self) -> Option<OwnedFd> {
        None
    }
}

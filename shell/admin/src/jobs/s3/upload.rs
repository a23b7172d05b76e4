//! A multipart upload of unknown length. S3 shows the object, or replaces an older one, only when the upload completes.

use super::Client;
use std::io::{self, Write};

/// S3 allows 10,000 parts. Each but the last must have between 5 MiB and 5 GiB.
const MAX_PARTS: u16 = 10_000;
const FIRST_PART_BYTES: usize = 8 << 20;
/// A part is held in memory, and some servers require parts of equal size. So they grow only after this many.
const EQUAL_PARTS: u16 = 5000;
const PARTS_PER_DOUBLING: u16 = 1000;

/// The size of the part with this number, which starts at 1.
const fn part_bytes(number: u16) -> usize {
    FIRST_PART_BYTES << number.saturating_sub(EQUAL_PARTS).div_ceil(PARTS_PER_DOUBLING)
}

/// Dropping it before it is complete aborts it.
pub(crate) struct Upload<'a> {
    client: &'a Client,
    key: &'a str,
    id: String,
    /// The entity tags of the uploaded parts.
    tags: Vec<String>,
    part: Vec<u8>,
    is_complete: bool,
}

impl<'a> Upload<'a> {
    pub fn start(client: &'a Client, key: &'a str) -> io::Result<Upload<'a>> {
        let id = client.start_upload(key)?;
        Ok(Upload { client, key, id, tags: Vec::new(), part: Vec::new(), is_complete: false })
    }

    const fn part_number(&self) -> u16 {
        self.tags.len() as u16 + 1
    }

    fn send_part(&mut self) -> io::Result<()> {
        let body = std::mem::take(&mut self.part).into();
        self.tags.push(self.client.upload_part(self.key, &self.id, self.part_number(), body)?);
        Ok(())
    }

    /// The caller must read the object back.
    pub fn complete(mut self) -> io::Result<()> {
        self.send_part()?;
        self.client.complete_upload(self.key, &self.id, &self.tags)?;
        self.is_complete = true;
        Ok(())
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == part_bytes(self.part_number()) && !bytes.is_empty() {
            if self.part_number() == MAX_PARTS {
                return Err(io::Error::other(format!("the backup exceeds S3's limit of {MAX_PARTS} parts")));
            }
            self.send_part()?;
        }
        let room = part_bytes(self.part_number()) - self.part.len();
        self.part.reserve_exact(room);
        self.part.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = self.client.abort_upload(self.key, &self.id)
        {
            mast_base::warn!(%error, key = self.key, "the parts of a failed upload may remain in the bucket");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_keep_the_limits_of_s3_and_hold_the_documented_size() {
        let sizes = Vec::from_iter((1..=MAX_PARTS).map(|number| part_bytes(number) as u64));
        assert!(sizes.iter().all(|size| (5 << 20..=256 << 20).contains(size)));
        assert_eq!(sizes.iter().sum::<u64>() >> 30, 523);
    }
}

//! Backups in an S3 bucket. Under a prefix, they have the same names as in a [directory](super::backup_directory).
//!
//! An upload completes only if its data was a valid backup. The object is then read back, and only then are older ones deleted.

use super::backup_directory::{BackupFile, Retention, next_name, sort_newest_first};
use super::s3::{Client, Location, Upload};
use aws_lc_rs::digest::{Context, SHA256};
use mast_core::ids::TenantId;
use mast_runtime::backup::file::{Reader, Totals};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;

const BUFFER_BYTES: usize = 64 << 10;

/// Receives what is being done, and the bytes so far.
pub type Progress<'a> = &'a mut dyn FnMut(&str, u64);

/// Hashes and counts the bytes on their way to `out`.
struct Measured<'a, W> {
    out: W,
    digest: Context,
    bytes: u64,
    activity: &'static str,
    progress: Progress<'a>,
}

impl<'a, W> Measured<'a, W> {
    fn new(out: W, activity: &'static str, progress: Progress<'a>) -> Self {
        Measured { out, digest: Context::new(&SHA256), bytes: 0, activity, progress }
    }
}

impl<W: Write> Write for Measured<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes)?;
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        (self.progress)(self.activity, self.bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A reader that also writes everything it reads.
pub struct Tee<R, W>(pub R, pub W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.write_all(&buffer[..read]).map(|()| read)
    }
}

/// The backups under one prefix. The calls block, and must not be made inside a runtime.
pub struct BackupBucket {
    client: Client,
    location: Location,
}

fn name_of(file: &BackupFile) -> &str {
    file.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

impl BackupBucket {
    /// Checks the `AWS_*` variables, and sends nothing.
    pub fn open(location: &Location) -> io::Result<BackupBucket> {
        Ok(BackupBucket { client: Client::new(location)?, location: location.clone() })
    }

    /// The numbered backups, newest first.
    pub fn list(&self) -> io::Result<Vec<BackupFile>> {
        if self.location.name().is_some() {
            return Err(io::Error::other(
                "expected a prefix, but a URL that ends in .backup names one object",
            ));
        }
        let prefix = self.location.key("");
        let objects = self.client.list(&self.location.key("mast-"))?;
        let mut files = Vec::from_iter(objects.iter().filter_map(|object| {
            let name = object.key.strip_prefix(&prefix).filter(|name| !name.contains('/'))?;
            BackupFile::at(self.location.url(name).into(), object.bytes)
        }));
        sort_newest_first(&mut files);
        // A listing that repeats a key must not make one backup count as two.
        files.dedup_by(|a, b| a.path == b.path);
        Ok(files)
    }

    /// The name of the first of `files`, which come from [`BackupBucket::list`].
    pub fn newest(files: &[BackupFile]) -> Option<&str> {
        files.first().map(name_of)
    }

    /// The name for a new numbered backup.
    pub fn next_name(&self, now: u64) -> io::Result<String> {
        Ok(next_name(&self.list()?, now))
    }

    pub fn contains(&self, name: &str) -> io::Result<bool> {
        let key = self.location.key(name);
        Ok(self.client.list(&key)?.iter().any(|object| object.key == key))
    }

    pub fn download(&self, name: &str, out: impl Write, progress: Progress<'_>) -> io::Result<()> {
        self.client.read(&self.location.key(name), &mut Measured::new(out, "downloading", progress))
    }

    /// Uploads a backup and reads it back. A numbered one that fails is deleted. A named object stays, because it may be an older
    /// backup, or that of another command.
    pub fn upload(&self, name: &str, input: impl Read, progress: Progress<'_>) -> io::Result<Totals> {
        let key = self.location.key(name);
        let mut sent = Measured::new(Upload::start(&self.client, &key)?, "uploading", progress);
        let buffered = BufReader::with_capacity(BUFFER_BYTES, Tee(input, &mut sent));
        let mut reader = Reader::new(buffered).map_err(io::Error::other)?;
        while reader.next(TenantId(0)).map_err(io::Error::other)?.is_some() {}
        let totals = reader.totals().clone();
        drop(reader);

        let Measured { out: upload, digest, progress, .. } = sent;
        let mut stored = Measured::new(io::sink(), "verifying", progress);
        let verified = upload.complete().and_then(|()| self.client.read(&key, &mut stored)).and_then(|()| {
            if stored.digest.finish().as_ref() == digest.finish().as_ref() {
                return Ok(());
            }
            Err(io::Error::other("the stored object differs from the uploaded backup"))
        });
        if verified.is_err()
            && self.location.name().is_none()
            && let Err(error) = self.client.delete(&key)
        {
            mast_base::warn!(%error, key, "an unverified backup may remain in the bucket");
        }
        verified.map(|()| totals)
    }

    /// Adds a numbered backup without storing it locally, and then deletes those that it displaces.
    pub(super) fn add(
        &self,
        now: u64,
        retention: Retention,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    ) -> io::Result<PathBuf> {
        // Listed first, so that two nodes that upload at once never delete each other's new backup.
        let earlier = self.list()?;
        let name = next_name(&earlier, now);
        let (input, pipe) = io::pipe()?;
        std::thread::scope(|scope| {
            // A cluster's store calls the writer inside its runtime, where a request cannot block.
            let write = || write(&mut BufWriter::with_capacity(BUFFER_BYTES, pipe));
            let writer =
                std::thread::Builder::new().name("mast-backup".to_owned()).spawn_scoped(scope, write)?;
            let uploaded = self.upload(&name, input, &mut |_, _| {});
            match writer.join() {
                Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
                _ => uploaded,
            }
        })?;
        for file in retention.displaced(&earlier) {
            let deleted = self.client.delete(&self.location.key(name_of(file)));
            deleted.map_err(|error| {
                io::Error::other(format!("{name} was stored, but older backups remain: {error}"))
            })?;
        }
        Ok(self.location.url(&name).into())
    }
}

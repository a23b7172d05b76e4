//! Predicts whether a backup fits into the store. It follows the rules of [`super::admission`].

use super::client::StoreClient;
use super::export::Volume;
use super::index::DISK_OVERHEAD;
use mast_core::ids::TenantId;
use mast_core::message::Message;

/// A commit also has a header, padding and a list of readers.
const COMMIT_OVERHEAD: u64 = 8 << 10;
/// The last segment is reserved for a full store, and the one before it for small tenants.
const RESERVED_SEGMENTS: u64 = 2;

impl StoreClient {
    /// The bytes of the messages of all tenants except these.
    fn logged_except(&self, tenants: &[TenantId]) -> u64 {
        let index = self.shared.index();
        let others = index.tenants.iter().filter(|tenant| tenant.id.is_none_or(|id| !tenants.contains(&id)));
        others.map(|tenant| tenant.bytes + tenant.count * DISK_OVERHEAD).sum()
    }

    /// These tenants' part of the checkpoint, in bytes.
    fn checkpointed_by(&self, tenants: &[TenantId]) -> u64 {
        let registry = self.shared.registry.load();
        let names = tenants.iter().filter_map(|tenant| registry.name(*tenant));
        names.map(|name| self.shared.space.checkpoint.of(name).total()).sum()
    }

    /// The least size that the store needs once a backup has replaced these tenants. The backup has `logged`, and takes
    /// `checkpointed` bytes in the checkpoint.
    pub fn size_after(&self, replaced: &[TenantId], logged: Volume, checkpointed: u64) -> u64 {
        let kept =
            self.shared.space.checkpoint.written().bytes.saturating_sub(self.checkpointed_by(replaced));
        let journal = self.logged_except(replaced) + logged.with_overhead(DISK_OVERHEAD);
        journal + kept + checkpointed + self.shared.options.segment_bytes
    }

    /// The bytes that the store lacks for such a backup of one tenant, once the data of the `replaced` tenants is gone.
    pub fn shortfall(&self, replaced: &[TenantId], logged: Volume, checkpointed: u64) -> u64 {
        let options = &self.shared.options;
        let segment = options.segment_bytes;
        let mut used = self.shared.index().segments.len() as u64 * segment;
        if !replaced.is_empty() {
            // A segment is freed only if it is mostly empty, and the active one is not.
            let pinned = self.logged_except(replaced).saturating_mul(100) / options.clean_percent.max(1);
            used = used.min(pinned.saturating_add(segment));
        }
        let free =
            self.shared.space.capacity().saturating_add(self.checkpointed_by(replaced)).saturating_sub(used);
        let needed = logged.with_overhead(DISK_OVERHEAD) + checkpointed;
        if needed <= segment / 2 {
            return segment.saturating_sub(free);
        }
        (needed + needed / mast_base::shares::STORED_PER_FREE + RESERVED_SEGMENTS * segment)
            .saturating_sub(free)
    }

    /// Whether the store is full once it starts another segment.
    pub fn is_nearly_full(&self) -> bool {
        let segment = self.shared.options.segment_bytes;
        let used = self.shared.index().segments.len() as u64 * segment + self.shared.space.unmeasured();
        self.shared.space.capacity().saturating_sub(used) < RESERVED_SEGMENTS * segment
    }

    /// Whether a message fits into a commit.
    pub fn can_store(&self, message: &Message) -> bool {
        message.stored_size() as u64 + COMMIT_OVERHEAD <= self.shared.options.max_commit_bytes
    }
}

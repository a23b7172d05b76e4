//! Tells a shard whether to add origins, and which QoS 0 messages to store.

use crate::driver::Driver;
use mast_core::ids::TenantId;
use mast_core::options::ShardOptions;
use mast_core::shard::event::Event;
use mast_core::timeline::Timeline;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the shard was last told.
#[derive(Default)]
pub(super) struct Applied {
    settings: Arc<ShardOptions>,
    adds_origin: bool,
    delays_publishes: bool,
    cursor_pages: bool,
    cursor_fields: bool,
    qos0_backlog_bytes: usize,
    spared_backlog_bytes: BTreeMap<TenantId, usize>,
    timeline: Arc<Timeline>,
}

impl Driver {
    /// Precedes the result of a read, whose messages may have been stamped after a step of the clock.
    pub(super) fn follow_clock_steps(&mut self) {
        if self.store.timeline() != self.shard_options.timeline {
            self.apply_shard_options();
        }
    }

    /// Follows the admin layer's settings and the cluster's format level, which never falls once all edges support it.
    pub(super) fn apply_shard_options(&mut self) {
        let settings = self.setup.mailboxes[usize::from(self.setup.shard.0)].shard_options();
        let adds_origin = self.shard_options.adds_origin || self.store.accepts_origin();
        let delays_publishes = self.shard_options.delays_publishes || self.store.accepts_delays();
        let cursor_pages = self.shard_options.cursor_pages || self.store.reads_cursor_pages();
        let cursor_fields = self.shard_options.cursor_fields || self.store.reads_cursor_fields();
        let timeline = self.store.timeline();
        let qos0_backlog_bytes = self.setup.pressure.qos0_backlog_bytes();
        let spared_backlog_bytes = self.setup.pressure.spared_backlog_bytes();
        if qos0_backlog_bytes == self.shard_options.qos0_backlog_bytes
            && spared_backlog_bytes == self.shard_options.spared_backlog_bytes
            && timeline == self.shard_options.timeline
            && Arc::ptr_eq(&settings, &self.shard_options.settings)
            && adds_origin == self.shard_options.adds_origin
            && delays_publishes == self.shard_options.delays_publishes
            && cursor_pages == self.shard_options.cursor_pages
            && cursor_fields == self.shard_options.cursor_fields
        {
            return;
        }
        let now = self.now();
        let mut options = ShardOptions::clone(&settings);
        options.check_owners();
        if delays_publishes {
            options.delay_publishes();
        }
        options.hide_tenant_deletions();
        options.list_refused_filters();
        options.route_unstored();
        options.answer_pings_early();
        options.await_predecessors();
        options.store_purges();
        options.order_downgrades();
        options.store_cursors_with_records();
        options.set_qos0_backlog_bytes(qos0_backlog_bytes);
        options.set_spared_backlog_bytes(spared_backlog_bytes.clone());
        options.set_origin(adds_origin);
        options.set_cursor_pages(cursor_pages);
        options.set_cursor_fields(cursor_fields);
        options.set_timeline(Timeline::clone(&timeline));
        self.shard.apply(now, Event::Options(options));
        self.shard_options = Applied {
            settings,
            adds_origin,
            delays_publishes,
            cursor_pages,
            cursor_fields,
            qos0_backlog_bytes,
            spared_backlog_bytes,
            timeline,
        };
    }
}

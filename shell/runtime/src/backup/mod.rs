//! Backups: one file format for a single node and a cluster. See docs/backup.md.
//!
//! [`write`] reads a running store, [`file`] frames what it finds, and [`load`] commits it to another store.

pub mod file;
pub mod history_gaps;
pub mod load;
pub mod loaded_records;
pub mod pace;
pub mod room;

use crate::store_handle::StoreHandle;
use bytes::Bytes;
use file::{Frame, Manifest, Writer};
use mast_base::clock::Clock;
use mast_base::model::declared::StreamObject;
use mast_base::model::erasure::ErasureObject;
use mast_base::model::records::{Object, decode, kind_of};
use mast_base::model::records::{encode, key};
use mast_core::erasure::{is_blank, is_covered};
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::time::Wall;
use mast_core::transfer::{Transfer, Unreadable};
use mast_store::export::Logged;
use std::io;

/// What to back up.
pub struct Contents {
    /// Set for the backup of one tenant.
    pub only: Option<String>,
    /// Users, rules, tokens and the other admin objects.
    pub objects: Vec<(Key, Bytes)>,
    pub tenants: Vec<(TenantId, String)>,
    /// The streams of those tenants, and possibly others.
    pub streams: Vec<StreamObject>,
    pub connector_naming: Option<file::ConnectorNaming>,
    pub queue_limits: file::QueueLimitsByTenant,
}

pub fn unreadable(tenant: &str, Unreadable(key): Unreadable) -> io::Error {
    io::Error::other(format!("tenant {tenant} has an unreadable record: {}", key.as_bytes().escape_ascii()))
}

/// Writes a backup. A failure is also written, so that a reader at the other end of a connection can report it.
pub fn write(store: &StoreHandle, contents: Contents, out: impl io::Write) -> io::Result<()> {
    let mut out = Writer::new(out)?;
    match write_frames(store, contents, &mut out) {
        Ok(()) => out.finish(),
        Err(error) => out.fail(&error).and(Err(error)),
    }
}

fn write_frames(store: &StoreHandle, contents: Contents, out: &mut Writer<impl io::Write>) -> io::Result<()> {
    let timeline = store.timeline();
    let store = store.export();
    let created = Clock::wall();
    let now = timeline.current().steady_time(created);
    let mut write = |frame| out.write(&shifted(frame, timeline.current().offset));
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let is_full = contents.only.is_none();
    let connector_naming = if is_full { contents.connector_naming } else { None };
    write(Frame::Manifest(Manifest {
        created_ms: created.0,
        version,
        tenant: contents.only,
        connector_naming,
        queue_limits: contents.queue_limits,
    }))?;
    store.begin().map_err(|error| match error.kind() {
        io::ErrorKind::WriteZero => io::Error::other(format!(
            "{error}; make room on the data disk, or stop the broker and run `mast backup --data-dir DIR`"
        )),
        _ => error,
    })?;
    if is_full {
        let unknown = store.unknown_tenants()?;
        if !unknown.is_empty() {
            return Err(io::Error::other(format!(
                "the cluster has data of tenants that this edge does not serve: {}; add them to its configuration or \
                 run `mast tenant create --adopt`, after which `mast tenant delete` can remove the data",
                unknown.join(", ")
            )));
        }
    }
    let erasures = contents.objects.iter().filter(|(key, _)| kind_of(key) == Some(ErasureObject::KIND));
    let erasures = Vec::from_iter(erasures.filter_map(|(_, value)| decode::<ErasureObject>(value).ok()));
    contents.objects.into_iter().try_for_each(|(key, value)| write(Frame::Object(key, value)))?;
    if is_full {
        store.all_usage(&mut |key, value| write(Frame::Object(key, value)).map(|()| true))?;
    }
    for (tenant, name) in contents.tenants {
        let active = erasures.iter().filter(|object| object.tenant == name && object.finished.is_none());
        let active = Vec::from_iter(active.map(ErasureObject::erasure));
        let mut write = |frame: Frame| match &frame {
            Frame::History(message)
            | Frame::Retained(_, message)
            | Frame::Logged(Logged::Message(_, message, _))
                if is_blank(message.stored_props())
                    || is_covered(&active, message.topic(), message.stored_props()) =>
            {
                Ok(())
            }
            _ => write(frame),
        };
        let (records, head) = store.sessions(tenant)?;
        let sessions = Transfer::new(&name, &records, mast_base::entropy::entropy()?);
        let mut sessions = sessions.map_err(|error| unreadable(&name, error))?;
        write(Frame::Tenant(name.clone()))?;
        records.into_iter().try_for_each(|(key, value)| write(Frame::Record(key, value)))?;
        for stream in contents.streams.iter().filter(|stream| stream.tenant == name) {
            sessions.start_replays_after(&stream.filter, &stream.history_start());
            let since = stream.policy(Wall(0)).start_on(&timeline, now);
            let damaged = store.history(tenant, &stream.filter, since, &head, &mut |message| {
                if message.is_expired(now) { Ok(()) } else { write(Frame::History(message)) }
            })?;
            // Afterwards, because an eviction may have overtaken the read.
            let evicted = store.evicted(&stream.id)?;
            let mut stream = stream.clone();
            if evicted > since {
                stream.evicted = evicted.0;
            }
            if damaged > 0 {
                write(Frame::Logged(Logged::Lost(damaged)))?;
                // The receive time of a damaged message is unknown.
                stream.gap_before = stream.gap_before.max(Some(Clock::wall().0));
            }
            if evicted > since || damaged > 0 {
                write(Frame::Object(key(&stream), encode(&stream)?))?;
            }
        }
        // The log is copied first: there can be many retained messages, and queued messages leave the log as they are
        // delivered.
        store.logged(tenant, &sessions, &head, &mut |logged| match &logged {
            Logged::Message(seq, message, only) if !sessions.needs(*seq, message, only.as_deref()) => Ok(()),
            _ => write(Frame::Logged(logged)),
        })?;
        // A session that has published its retained will or presence must not come with the former message.
        store.update_retained()?;
        store.retained(tenant, &mut |(seq, message)| {
            if message.is_expired(now) { Ok(()) } else { write(Frame::Retained(seq, message)) }
        })?;
    }
    Ok(())
}

/// Moves the times by which a frame's message or session expires. A backup has them in system time, and a store in steady time.
pub fn shifted(mut frame: Frame, millis: i64) -> Frame {
    match &mut frame {
        _ if millis == 0 => {}
        Frame::History(message)
        | Frame::Retained(_, message)
        | Frame::Logged(Logged::Message(_, message, _)) => Transfer::shift_message(message, millis),
        Frame::Record(key, value) => Transfer::shift_record(key, value, millis),
        Frame::Manifest(_) | Frame::Object(..) | Frame::Tenant(_) | Frame::Logged(Logged::Lost(_)) => {}
    }
    frame
}

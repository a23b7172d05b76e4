//! Gives a connector access to its tenant.

use super::task::client_id;
use crate::Admin;
use crate::node::internal_client::{SOURCE, connector_identity};
use crate::objects::connector_name::ConnectorName;
use crate::objects::drops::DropEntry;
use futures_util::future::BoxFuture;
use mast_connector::{OwnTenant, Target};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::identity::{ClientType, ConnectorOwner};
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::Message;
use mast_core::store::position::Position;
use mast_core::store::read::{LogEntry, LogFilter, LogRead};
use mast_core::sys::Drop;
use mast_core::sys::discards::Cause;
use mast_core::sys::drops::Role;
use mast_core::timeline::Timeline;
use mast_core::topic::RetainedCursor;
use mast_net::listen::memory::MemorySocket;
use mast_runtime::accept::local;
use mast_runtime::store_handle::StoreHandle;
use std::io;
use std::sync::Arc;

const PAGE_MESSAGES: u32 = 2048;
const PAGE_BYTES: u32 = 256 << 10;
/// No session has this ID, so a read leaves out the messages that were stored for particular sessions.
const NO_SESSION: SessionUid = SessionUid(u64::MAX - 1);

fn unreadable_log() -> io::Error {
    io::Error::other("the backlog cannot be read")
}

pub(super) struct TenantAccess {
    admin: Arc<Admin>,
    tenant: TenantId,
    owner: ConnectorOwner,
    connector: ConnectorName,
}

impl TenantAccess {
    pub fn new(admin: &Arc<Admin>, tenant: TenantId, target: &Target) -> TenantAccess {
        TenantAccess {
            admin: Arc::clone(admin),
            tenant,
            owner: target.owner,
            connector: ConnectorName::of(target),
        }
    }

    fn count_qos0_drops(&self, reason: &str, count: u64) {
        let now = self.admin.now();
        let entry = DropEntry {
            reason: reason.to_owned(),
            role: Role::Receiver.as_str().to_owned(),
            client: client_id(&self.connector.name),
            topic: String::new(),
            qos: Some(0),
            count,
            bytes: 0,
            first: now,
            last: now,
        };
        self.admin.drops.note(self.tenant, entry);
    }
}

impl OwnTenant for TenantAccess {
    fn connect(&self, connect: &[u8]) -> io::Result<MemorySocket> {
        local::attach(
            self.admin.control.acceptor(),
            connector_identity(self.tenant, ClientType::Application, self.owner),
            connect,
            SOURCE,
        )
    }

    fn count_interrupted(&self, count: u64) {
        let reason = if self.admin.connectors.contains(&self.connector) {
            Drop::OfflineQos0.as_str()
        } else {
            Cause::SessionDeleted.as_str()
        };
        self.count_qos0_drops(reason, count);
    }

    fn count_erased(&self, count: u64) {
        self.count_qos0_drops(Drop::NotAuthorized.as_str(), count);
    }

    fn timeline(&self) -> Arc<Timeline> {
        self.admin.timeline()
    }

    fn log_end<'a>(&'a self, filters: &'a [&'a str]) -> BoxFuture<'a, io::Result<Position>> {
        Box::pin(async move {
            for filter in filters {
                if !self.admin.control.store().catch_up(self.tenant, filter).await {
                    return Err(unreadable_log());
                }
            }
            match self.admin.control.store() {
                StoreHandle::Own(store) => Ok(store.log_end()),
                StoreHandle::Shared(store) => Ok(store.log().announced_end()),
            }
        })
    }

    fn log_page<'a>(
        &'a self,
        filters: &'a [&'a str],
        after: &'a Position,
    ) -> BoxFuture<'a, io::Result<(Vec<LogEntry>, Position)>> {
        let read = LogRead {
            tenant: self.tenant,
            filters: filters
                .iter()
                .map(|filter| LogFilter { filter: Box::from(*filter), start: Position::start() })
                .collect(),
            spill_of: Some(NO_SESSION),
            after: after.clone(),
            max_entries: PAGE_MESSAGES,
            max_bytes: PAGE_BYTES,
            now: LogRead::WITH_EXPIRED,
        };
        Box::pin(async move {
            let page = match self.admin.control.store() {
                StoreHandle::Own(store) => {
                    let store = store.clone();
                    let peek = move || store.peek_log(&read);
                    tokio::task::spawn_blocking(peek).await.map_err(io::Error::other)?
                }
                StoreHandle::Shared(store) => store.log().peek(&read).await,
            };
            page.ok_or_else(unreadable_log)
        })
    }

    fn retained<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, io::Result<Option<Arc<Message>>>> {
        Box::pin(async move {
            let tenant = self.tenant;
            let unreadable = || io::Error::other("the retained messages cannot be read");
            // Another edge may have stored a later message.
            if !self.admin.control.store().catch_up(tenant, topic).await {
                return Err(unreadable());
            }
            let ask = AdminRequest::Retained { tenant, cursor: Box::new(RetainedCursor::new(topic)), max: 1 };
            match self.admin.shard_rpc().request_home(tenant, ask).await {
                Ok((AdminResponse::Retained { messages, .. }, _)) => Ok(messages.into_iter().next()),
                _ => Err(unreadable()),
            }
        })
    }
}

//! Gives a local connector access to its tenant.

use crate::Admin;
use crate::internal_client::{SOURCE, identity};
use futures_util::future::BoxFuture;
use mast_base::model::problem::Problem;
use mast_connector::OwnTenant;
use mast_core::ask::{Answer, Ask};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::timeline::Timeline;
use mast_core::topic::RetainedCursor;
use mast_nats::cluster_record::ORIGIN_FIELDS;
use mast_runtime::accept::local;
use std::io;
use std::sync::Arc;
use tokio::net::UnixStream;

/// Fails while an edge may be unable to read the origin of a copy.
pub fn require_local_support(admin: &Admin) -> Result<(), Problem> {
    admin.require_format_level(ORIGIN_FIELDS, "local connectors")
}

pub(super) struct TenantAccess {
    admin: Arc<Admin>,
    tenant: TenantId,
}

impl TenantAccess {
    pub fn new(admin: &Arc<Admin>, tenant: TenantId) -> TenantAccess {
        TenantAccess { admin: Arc::clone(admin), tenant }
    }
}

impl OwnTenant for TenantAccess {
    fn connect(&self, connect: &[u8]) -> io::Result<UnixStream> {
        require_local_support(&self.admin).map_err(|problem| io::Error::other(problem.what))?;
        local::attach(
            self.admin.control.acceptor(),
            identity(self.tenant, ClientType::Application),
            connect,
            SOURCE,
        )
    }

    fn timeline(&self) -> Arc<Timeline> {
        self.admin.timeline()
    }

    fn retained<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, io::Result<Option<Arc<Message>>>> {
        Box::pin(async move {
            let tenant = self.tenant;
            let unreadable = || io::Error::other("the retained messages cannot be read");
            // Another edge may have stored a later message.
            if !self.admin.control.store().catch_up(tenant, topic).await {
                return Err(unreadable());
            }
            let ask = Ask::Retained { tenant, cursor: Box::new(RetainedCursor::new(topic)), max: 1 };
            match self.admin.shard_rpc().ask_home(tenant, ask).await {
                Ok((Answer::Retained { messages, .. }, _)) => Ok(messages.into_iter().next()),
                _ => Err(unreadable()),
            }
        })
    }
}

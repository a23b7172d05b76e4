//! The RPC client through which admin code sends requests to this node's shards and awaits their responses.

use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::conn::handshake::shard_of;
use mast_core::ids::{NodeId, ShardIx, TenantId};
use mast_core::store::port::Restored;
use mast_core::store::position::Position;
use mast_mailbox::{Mailbox, ShardMessage};
use mast_runtime::backup::loaded_records::LoadedRecords;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a shard may take to respond. Its own store operations time out after 15 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A shard's response, and the peer address of each session in it.
pub type ShardResponse = (AdminResponse, Vec<Box<str>>);

/// Requests that await a shard's response.
#[derive(Debug, Default)]
pub struct PendingRequests {
    open: Mutex<(u64, HashMap<u64, oneshot::Sender<ShardResponse>>)>,
}

impl PendingRequests {
    fn begin(&self) -> (u64, oneshot::Receiver<ShardResponse>) {
        let (reply, response) = oneshot::channel();
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.0 += 1;
        let token = open.0;
        open.1.insert(token, reply);
        (token, response)
    }

    fn forget(&self, token: u64) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).1.remove(&token);
    }

    /// Completes the request `token` with a shard's response.
    pub fn complete(&self, token: u64, response: AdminResponse, peers: Vec<Box<str>>) {
        let reply = self.open.lock().unwrap_or_else(PoisonError::into_inner).1.remove(&token);
        if let Some(reply) = reply {
            // The requester may have timed out.
            reply.send((response, peers)).unwrap_or_default();
        }
    }
}

/// A shard did not respond in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimedOut;

/// Sends requests and notifications to this node's shards.
#[derive(Clone)]
pub struct ShardRpc {
    mailboxes: Vec<Arc<Mailbox>>,
    pending: Arc<PendingRequests>,
}

impl ShardRpc {
    pub fn new(mailboxes: Vec<Arc<Mailbox>>, pending: Arc<PendingRequests>) -> ShardRpc {
        ShardRpc { mailboxes, pending }
    }

    /// The number of shards on this node.
    pub fn shards(&self) -> u16 {
        self.mailboxes.len() as u16
    }

    /// Sends a request to one shard and waits for the response.
    pub async fn request(&self, shard: ShardIx, request: AdminRequest) -> Result<ShardResponse, TimedOut> {
        let mailbox = self.mailboxes.get(usize::from(shard.0)).ok_or(TimedOut)?;
        let (token, response) = self.pending.begin();
        mailbox.push(ShardMessage::AdminRequest(token, request));
        let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
        self.pending.forget(token);
        response.map_err(|_| TimedOut)?.map_err(|_| TimedOut)
    }

    /// Sends a request to the shard that serves a client. `spread` says whether the tenant uses all shards.
    pub async fn request_for_client(
        &self,
        (tenant, spread): (TenantId, bool),
        client: &str,
        request: AdminRequest,
    ) -> Result<ShardResponse, TimedOut> {
        self.request(shard_of(tenant, client, self.shards(), spread), request).await
    }

    /// Sends a request to a tenant's home shard, which holds its retained messages.
    pub async fn request_home(
        &self,
        tenant: TenantId,
        request: AdminRequest,
    ) -> Result<ShardResponse, TimedOut> {
        self.request(shard_of(tenant, "", self.shards(), false), request).await
    }

    /// Sends a message to one shard, without waiting.
    pub fn notify(&self, shard: ShardIx, message: ShardMessage) {
        if let Some(mailbox) = self.mailboxes.get(usize::from(shard.0)) {
            mailbox.push(message);
        }
    }

    /// Sends a message to every shard, without waiting.
    pub fn notify_all(&self, message: impl Fn() -> ShardMessage) {
        self.mailboxes.iter().for_each(|shard| shard.push(message()));
    }

    /// Gives a single node's shards the records of a restored tenant. Every shard has all records before the first one builds its
    /// sessions and writes to the others, which this does not wait for.
    pub(crate) async fn hand_over(&self, mut records: LoadedRecords) {
        let send = |part: Arc<[Restored]>| {
            for mailbox in &self.mailboxes {
                mailbox.push(ShardMessage::Restored(Arc::clone(&part)));
            }
        };
        let mut is_responsive = true;
        while let Some(part) = records.take_part() {
            send(part.into());
            // Waiting only bounds the memory. The shards need all parts and the end in any case.
            is_responsive = is_responsive && self.connections().await.is_ok();
        }
        send(Arc::new([Restored::End { head: Position::default() }]));
    }

    /// How many clients are connected to this node.
    ///
    /// # Errors
    /// A shard did not respond in time.
    pub async fn connections(&self) -> Result<u64, TimedOut> {
        let responses = self.request_all(&AdminRequest::Connections).await?;
        Ok(responses
            .iter()
            .map(|response| if let AdminResponse::Connections(n) = response { *n } else { 0 })
            .sum())
    }

    /// This edge's ID, and the IDs of all edges with a lease. It fails on a single node.
    pub(crate) async fn leases(&self) -> Result<(NodeId, Vec<NodeId>), TimedOut> {
        match self.request(ShardIx(0), AdminRequest::Nodes).await?.0 {
            AdminResponse::Nodes { own, there: leased } => Ok((own, leased)),
            _ => Err(TimedOut),
        }
    }

    /// Sends a request to each shard in turn, and returns all responses.
    pub async fn request_all(&self, request: &AdminRequest) -> Result<Vec<AdminResponse>, TimedOut> {
        let mut responses = Vec::new();
        for shard in 0..self.shards() {
            responses.push(self.request(ShardIx(shard), request.clone()).await?.0);
        }
        Ok(responses)
    }
}

//! Reusable inboxes for requests that have several responses. NATS announces each new subscription to every server and leaf
//! node, so one per request would cost the whole cluster more than the request itself.

use super::connection::{Connection, Subscription};
use async_nats::{Message, SubscribeError};
use futures_util::{Stream, StreamExt as _};
use mast_base::sync::lock;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

/// The most inboxes that are kept while unused.
const MAX_IDLE: usize = 256;

struct Inbox {
    /// It is subscribed to `<prefix>.*`, and each request has its own last token.
    prefix: String,
    requests: u64,
    subscription: Subscription,
}

/// The unused inboxes of one connection.
#[derive(Default)]
pub(super) struct Inboxes(Mutex<Vec<Inbox>>);

impl std::fmt::Debug for Inboxes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inboxes").finish_non_exhaustive()
    }
}

/// The responses to one request.
pub(super) struct Responses {
    subject: String,
    inbox: Option<Inbox>,
    /// Without a response the inbox is not reused, because a late one would stay in its buffer.
    answered: bool,
    pool: Arc<Inboxes>,
}

impl Inboxes {
    pub async fn take(self: &Arc<Inboxes>, connection: &Connection) -> Result<Responses, SubscribeError> {
        let idle = lock(&self.0).pop();
        let mut inbox = match idle {
            Some(inbox) => inbox,
            None => {
                let prefix = connection.new_inbox();
                Inbox {
                    subscription: connection.subscribe(format!("{prefix}.*")).await?,
                    prefix,
                    requests: 0,
                }
            }
        };
        inbox.requests += 1;
        let subject = format!("{}.{}", inbox.prefix, inbox.requests);
        Ok(Responses { subject, inbox: Some(inbox), answered: false, pool: Arc::clone(self) })
    }
}

impl Responses {
    /// The reply subject for the request.
    pub fn subject(&self) -> String {
        self.subject.clone()
    }
}

impl Stream for Responses {
    type Item = Message;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Message>> {
        let this = self.get_mut();
        while let Some(inbox) = &mut this.inbox {
            match ready!(inbox.subscription.poll_next_unpin(cx)) {
                Some(message) if *message.subject == *this.subject => {
                    this.answered = true;
                    return Poll::Ready(Some(message));
                }
                // A response to an earlier request.
                Some(_) => {}
                None => this.inbox = None,
            }
        }
        Poll::Ready(None)
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        let mut idle = lock(&self.pool.0);
        if self.answered && idle.len() < MAX_IDLE {
            idle.extend(self.inbox.take());
        }
    }
}

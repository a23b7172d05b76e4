//! Connects a shard to the authenticator, which runs on the main runtime.

use arc_swap::ArcSwapOption;
use mast_admin::Admin;
use mast_admin::node::session_owners;
use mast_base::clock::Clock;
use mast_core::conn::handshake::CredentialCheck;
use mast_core::conn::owner::{OwnerCheck, OwnerStatus};
use mast_core::conn::service::{Decision, ServiceRequest};
use mast_core::ids::{OpId, TenantId};
use mast_mailbox::{Mailbox, ShardMessage};
use mast_net::auth::login_basis::LoginBasis;
use mast_net::auth::{Attempt, AuthState, open_logins};
use mast_runtime::accept::authenticate::Authenticator;
use mast_runtime::driver::TenantLogins;
use std::sync::{Arc, Weak};

#[derive(Clone)]
pub(super) struct ShardLogins {
    authenticator: Arc<Authenticator>,
    runtime: tokio::runtime::Handle,
    mailbox: Arc<Mailbox>,
    clock: Clock,
    admin: Weak<ArcSwapOption<Admin>>,
}

impl ShardLogins {
    pub fn new(common: &super::Common<'_>, shard: u16) -> ShardLogins {
        ShardLogins {
            authenticator: Arc::clone(&common.authenticator),
            runtime: common.runtime.clone(),
            mailbox: Arc::clone(&common.mailboxes[usize::from(shard)]),
            clock: common.clock,
            admin: Arc::downgrade(&common.admin_handle),
        }
    }

    fn admin(&self) -> Option<Arc<Admin>> {
        self.admin.upgrade()?.load_full()
    }
}

impl TenantLogins for ShardLogins {
    fn reauthenticate(
        &self,
        op: OpId,
        tenant: Option<TenantId>,
        basis: Option<Arc<LoginBasis>>,
        question: CredentialCheck,
    ) {
        let ShardLogins { authenticator, runtime, mailbox, clock, .. } = self.clone();
        runtime.spawn(async move {
            mailbox.push(ShardMessage::Auth(
                op,
                authenticator.reauthenticate(tenant, basis, question, clock.now()).await,
            ));
        });
    }

    fn authorize(
        &self,
        op: OpId,
        tenant: Option<TenantId>,
        request: ServiceRequest,
        cancelled: tokio::sync::oneshot::Receiver<()>,
    ) {
        let ShardLogins { authenticator, runtime, mailbox, clock, .. } = self.clone();
        runtime.spawn(async move {
            let decision = tokio::select! {
                decision = authenticator.authorize(tenant, request, clock.now()) => decision,
                _ = cancelled => Decision::Failed,
            };
            mailbox.push(ShardMessage::Decided(op, decision));
        });
    }

    fn observed(&self, activity: Vec<mast_core::activity::Activity>) {
        self.authenticator.state.activity().add_from_shard(activity);
    }

    fn published(&self, publications: mast_core::activity::Publications) {
        self.authenticator.state.activity().add_publications(publications);
    }

    fn dropped(&self) {
        if let Some(admin) = self.admin() {
            admin.drops.report();
        }
    }

    fn is_listed(&self, identity: &mast_core::identity::Identity) -> bool {
        self.authenticator.is_password_user(identity)
    }

    fn owner_status(&self, check: &OwnerCheck) -> OwnerStatus {
        self.admin().map_or(OwnerStatus::Protected, |admin| session_owners::status(&admin, check))
    }

    fn evictions(&self) -> u64 {
        self.authenticator.state.bans.evictions()
    }

    fn is_banned(&self, applicant: &mast_core::conn::applicant::Applicant<'_>) -> bool {
        self.authenticator.is_banned_applicant(applicant, self.clock.now())
    }

    fn withdrawal(&self, basis: &LoginBasis) -> Option<&'static str> {
        self.authenticator.state.withdrawal(basis, self.clock.now().wall)
    }

    fn refused(&self, tenant: &str, attempt: Attempt) {
        self.authenticator.record_refusal(Some(tenant.to_owned()), attempt, self.clock.now());
    }
}

/// Has the shards close the connections whose login would now fail. Never returns.
pub(super) async fn watch(auth: Arc<AuthState>, clock: Clock, shards: Vec<Arc<Mailbox>>) {
    let close_withdrawn = move || shards.iter().for_each(|shard| shard.push(ShardMessage::LoginsWithdrawn));
    open_logins::watch(auth, clock, close_withdrawn).await;
}

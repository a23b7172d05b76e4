//! Connects the session of a connector's side queue for as long as failing topics wait in it.

use super::{dead_letters, session_identity, task};
use crate::Admin;
use crate::node::internal_client::InternalClient;
use futures_util::FutureExt;
use mast_connector::{Link, LinkError, Target, side_queue};
use mast_core::connector::Session;
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns if the side queue's session ends while it is in use. The connector must then restart.
pub(super) async fn provide(admin: &Arc<Admin>, tenant: TenantId, target: &Target, main: &Link) -> LinkError {
    loop {
        main.watch(|session| session.held_slots() > 0).await;
        let Some(target) = side_queue::target(target).map(Arc::new) else {
            return std::future::pending().await;
        };
        let mut was_open = false;
        match run(admin, tenant, &target, main, &mut was_open).boxed().await {
            Ok(()) => {}
            Err(error) if was_open => return error,
            Err(error) => {
                main.update(|session| {
                    session.warn(format!("failing messages cannot be set aside: {error}"));
                    session.suspend_side_queue(admin.clock.mono());
                });
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn run(
    admin: &Arc<Admin>,
    tenant: TenantId,
    target: &Arc<Target>,
    main: &Link,
    was_open: &mut bool,
) -> Result<(), LinkError> {
    let name = &target.connector.name;
    let client = side_queue::client_id(name);
    let (mut link, stream) = task::connect(admin, (tenant, &client), target, Arc::default(), u64::MAX)?;
    link.share_target_state(main);
    let work = async {
        link.watch(Session::is_ready).await;
        link.update(|session| session.become_side_queue(name));
        link.watch(Session::is_ready).await;
        *was_open = true;
        tokio::select! {
            () = side_queue::coordinate(main, &link) => {}
            never = mast_connector::deliver(&link, target) => match never {},
        }
    };
    tokio::select! {
        error = link.pump(stream) => Err(error),
        () = work => Ok(()),
        never = dead_letters::provide_collector(admin, tenant, target, &link) => match never {},
    }
}

/// Moves the messages of a side queue that no held topic refers to back to the main queue. They are left behind when the
/// connector changes to a type without a side queue, or runs on an older version in between.
pub(super) async fn reclaim(admin: &Admin, tenant: TenantId, name: &str, main: &Link) {
    let client = side_queue::client_id(name);
    while let Some(count @ 1..) = task::session_backlog(admin, tenant, &client).await
        && main.update(|session| session.held_slots() == 0)
    {
        main.update(|session| {
            session.suspend_side_queue(admin.clock.mono());
            session.subscribe_to_returns();
        });
        main.watch(Session::is_ready).await;
        let moved = async {
            let connect = Session::connect_packet(&client, dead_letters::WINDOW, false);
            let identity = session_identity(admin, tenant, name, ClientType::Application);
            let side = InternalClient::open(admin, identity, &connect)?;
            dead_letters::take_from(side, name, count, None, dead_letters::Fate::Resend).await
        };
        if let Err(error) = moved.await {
            main.update(|session| session.warn(format!("waiting messages cannot be taken back: {error}")));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

//! Provides the memory for the previews with which a connector looks past a long run of bad messages.

use super::Link;
use super::read_ahead::copies_of;
use mast_config::connector::Connector;
use mast_core::connector::Session;

/// Reserves memory for each page of previews, from its request until the session has freed it.
pub(super) async fn provide(link: &Link, connector: &Connector) -> ! {
    link.update(Session::enable_previews);
    loop {
        link.watch(|session| session.wanted_preview_bytes().is_some()).await;
        // Boxed, because an idle connector must be cheap.
        Box::pin(provide_page(link, connector)).await;
    }
}

async fn provide_page(link: &Link, connector: &Connector) {
    let is_freed = |session: &Session| !session.holds_previews();
    let Some(bytes) = link.update(|session| session.wanted_preview_bytes()) else { return };
    let reservation = link.account().reserve_outbound(copies_of(connector) * bytes).await;
    link.update(|session| session.request_previews(bytes));
    tokio::select! {
        () = link.watch(is_freed) => {}
        _ = link.account().revoked(Some(&reservation)) => link.update(Session::discard_previews),
    }
    link.watch(is_freed).await;
}

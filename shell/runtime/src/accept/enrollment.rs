//! Answers the login of a device that enrolls. A client that would be refused afterwards creates no user.

use super::authenticate::{Authenticator, reason, refuse};
use super::tenant_login::Origin;
use mast_core::codec::Reason;
use mast_core::conn::handshake::AuthOutcome;
use mast_core::time::Now;
use mast_net::auth::enrollment::EnrollmentLogin;
use mast_net::auth::{Credentials, Denial, LoginDiagnostics, User};

impl Authenticator {
    /// `name` is the enrollment's.
    pub(super) async fn enroll(
        &self,
        name: &str,
        given: Credentials<'_>,
        origin: Origin<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let client_id = given.circumstances.client_id;
        let admits = |user: User, diagnostics: &mut LoginDiagnostics| -> Result<(), Denial> {
            let response = self.identify(given.tenant, Some(user), client_id, given.source, now, diagnostics);
            match self.confine(response, origin, diagnostics) {
                AuthOutcome::Accept { .. } => Ok(()),
                AuthOutcome::Refuse { reason: Reason::BANNED } => Err(Denial::Banned),
                AuthOutcome::Refuse { reason: Reason::SERVER_UNAVAILABLE } => Err(Denial::Unavailable),
                AuthOutcome::Refuse { .. } | AuthOutcome::Continue { .. } => Err(Denial::NotAuthorized),
            }
        };
        let login = EnrollmentLogin {
            chains: &self.chains,
            auth: &self.state,
            name,
            credentials: given,
            listener: origin.listener,
            is_from_http_proxy: origin.is_from_http_proxy,
            now,
        };
        let result = login.run(&admits, diagnostics).await;
        match result {
            Ok(user) => {
                let user = User { claims: user.claims.with_enrollment(), ..user };
                self.identify(given.tenant, Some(user), client_id, given.source, now, diagnostics)
            }
            Err(denial) => refuse(reason(denial)),
        }
    }
}

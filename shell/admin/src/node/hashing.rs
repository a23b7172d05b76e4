//! Hashes and checks the admin API's passwords in the broker's hash pool.

use crate::Admin;
use mast_base::model::problem::Problem;
use mast_net::auth::hash::HashCost;

/// Is charged for the hashes of global callers. Parentheses cannot occur in a tenant's name.
const GLOBAL: &str = "(global)";
/// Is charged for console logins that name no tenant, so that guessing there delays neither clients nor global callers.
pub(crate) const CONSOLE: &str = "(console)";

impl Admin {
    /// Runs `hash` on the time of `tenant`, which is `None` for a global caller. This can wait behind that tenant's logins,
    /// so it must not be called within [`Admin::change`].
    pub async fn hash<T: Send + 'static>(
        &self,
        tenant: Option<&str>,
        cost: HashCost,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let pool = self.control.auth.verifier().pool();
        let reservation = pool.reserve(tenant.unwrap_or(GLOBAL), cost).await.map_err(|exceeded| {
            Problem::new(429, "throttled", exceeded.to_string(), "try again, or raise auth.hash_queue")
        })?;
        reservation.run(hash).await.ok_or_else(Problem::slow)
    }
}

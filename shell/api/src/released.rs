//! The released names of renamed methods. Each forwards to the current name, which new code should use.

use super::wire::Caller;
use mast_admin::Admin;
use mast_admin::state::Kind;
use mast_base::model::problem::Problem;

impl Caller {
    /// The released name of [`Caller::store`].
    pub async fn keep<T: Kind + Send + 'static>(&self, admin: &Admin, object: T) -> Result<u64, Problem> {
        self.store(admin, object).await
    }
}

//! The released paths under `mast::driver`.

pub use crate::listen::{socket, transport};
pub use crate::{clock, mailbox};
pub use mast_runtime::driver::{ShardHandle, ShardSetup, TenantLogins, spawn};
pub use mast_runtime::platform::{ShardMain as Life, on_thread};

pub mod metrics {
    pub use mast_runtime::driver::metrics::{add_tenant, drop_samples, register, tenant_samples};
}

//! Where an object is defined, and therefore where it can be changed.

use serde::{Deserialize, Serialize};

/// Where an object is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// The configuration file.
    File,
    /// The tenant's plan.
    Plan,
    /// This API.
    Store,
}

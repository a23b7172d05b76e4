//! The client type, as it appears in the API and in stored users.

use mast_core::identity;
use serde::{Deserialize, Serialize};

/// Selects the limits on an offline session's backlog: an application has no limit on the number of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ClientType {
    Device,
    Application,
}

impl ClientType {
    /// The name and value of the attribute that carries this type.
    pub fn attribute(self) -> (String, String) {
        let client_type = match self {
            ClientType::Device => identity::ClientType::Device,
            ClientType::Application => identity::ClientType::Application,
        };
        (identity::ClientType::ATTRIBUTE.to_owned(), client_type.name().to_owned())
    }
}

//! Keys of `[auth]` and `[jwt]` about a login's address, client ID and password hash.

use super::kind::Kind;
use super::layers::Layers;
use super::table::section;
use mast_core::authz::Network;
use std::net::IpAddr;

section! {
    /// HTTP proxies in front of WebSocket listeners.
    HttpProxies {
        /// Networks of the HTTP proxies in front of WebSocket listeners, such as "10.0.0.0/8". Their X-Forwarded-For or Forwarded header gives the client's address. Empty: none.
        trusted_proxies: Vec<String> = "", Kind::List;
    }
}

impl HttpProxies {
    pub fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|text| Network::parse(text).is_ok_and(|network| network.contains(peer)))
    }

    /// Adds the errors to `layers`.
    pub(super) fn check(&self, layers: &mut Layers) {
        for text in &self.trusted_proxies {
            if let Err(error) = Network::parse(text) {
                super::invalid(layers, &["auth", "trusted_proxies"], format!("\"{text}\": {error}"));
            }
        }
    }
}

section! {
    /// Password hashes that are cheap to attack.
    WeakHashes {
        /// Replace a stored user's weak password hash with Argon2id after a login. Checking the password then takes about 50 ms of CPU.
        replace_weak_hashes: bool = "false", Kind::Bool;
    }
}

section! {
    /// Binds a token to one client and a limited time.
    TokenBinding {
        /// Claim that must equal the client ID, such as `sub`; a token without it is refused. Empty: a token works with any client ID.
        client_id_claim: Option<String> = "", Kind::Text;
        /// Refuse a token in the password unless the CONNECT user name equals its `user_claim`.
        match_user_name: bool = "false", Kind::Bool;
        /// Accept tokens without `exp`. They stay valid until their key is removed.
        allow_no_expiry: bool = "false", Kind::Bool;
    }
}

impl TokenBinding {
    /// Reads it from a `[jwt]` section of the API that is known to be valid.
    pub fn of(settings: &super::given::Settings) -> TokenBinding {
        let values = super::given::layers("jwt", settings).section(&["jwt"], TokenBinding::KEYS);
        TokenBinding::build(&values).unwrap_or(TokenBinding {
            client_id_claim: None,
            match_user_name: false,
            allow_no_expiry: false,
        })
    }
}

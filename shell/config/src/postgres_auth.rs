//! The `[postgres_auth]` section, and the identity part of the same kind: users whose password hashes are in PostgreSQL.

use crate::connector::{Address, ConnectorType};
use crate::given::{self, Settings};
use crate::kind::Kind;
use crate::layers::Layers;
use crate::table::section;
use crate::tenant_identity::{InvalidSetting, MAX_TIMEOUT, Part};
use mast_base::user_file::pki::Pem;
use std::path::PathBuf;
use std::time::Duration;

const SECTION: &str = "postgres_auth";

section! {
    /// Users in a PostgreSQL database, which the `password` authenticator looks up if mast has no user of that name. See
    /// docs/postgresql-logins.md.
    PostgresAuth {
        /// The database, as in `postgres://db.example/app?sslmode=verify-full`. Empty: disabled.
        url: Option<String> = "", Kind::Text;
        /// The user that mast logs in as.
        username: Option<String> = "", Kind::Text;
        /// That user's password.
        password: Option<String> = "", Kind::Secret;
        /// A SELECT statement that returns the column `hash`. `$1` is the client's user name, and `$2` its client ID.
        query: Option<String> = "", Kind::Text;
        /// Timeout of one lookup. Logins wait for a connection as long as the database keeps responding.
        timeout: Duration = "5s", Kind::Time { min_ms: 10, max_ms: 60_000 };
        /// Maximum connections to the database.
        max_connections: usize = "8", Kind::Int { min: 1, max: 1000 };
        /// CA certificates in PEM for verifying the server. Empty: the system's CAs.
        ca: Option<String> = "", Kind::Text;
        /// A file to read `ca` from.
        ca_file: Option<PathBuf> = "", Kind::Text;
    }
}

/// Whether a query has the parameter with this number.
pub fn has_parameter(query: &str, number: u8) -> bool {
    let name = format!("${number}");
    query.split(&name).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
}

fn parse_address(url: &str) -> Result<Address, &'static str> {
    const EXPECTED: &str = "expected an address such as \"postgres://db.example/app\"";
    if !url.trim().starts_with("postgres") {
        return Err(EXPECTED);
    }
    match Address::parse(url)? {
        (ConnectorType::Postgres, address) => Ok(address),
        _ => Err(EXPECTED),
    }
}

impl PostgresAuth {
    /// `None` if no database is configured.
    pub fn address(&self) -> Option<Address> {
        parse_address(self.url.as_deref()?).ok()
    }

    /// Parses a tenant's identity part.
    pub fn of_tenant(settings: &Settings) -> Result<PostgresAuth, InvalidSetting> {
        Part::Postgres.check(settings)?;
        let mut layers = given::layers(SECTION, settings);
        let mut built = PostgresAuth::build(&layers.section(&[SECTION], PostgresAuth::KEYS));
        if let Ok(keys) = &mut built {
            keys.check(&mut layers);
        }
        let keys = given::finish(layers, SECTION, built).map_err(|errors| Part::Postgres.explain(&errors))?;
        if keys.url.is_none() {
            Err(InvalidSetting::new("url", "it is required"))
        } else if keys.timeout > MAX_TIMEOUT {
            Err(InvalidSetting::new("timeout", format!("the maximum is {MAX_TIMEOUT:?}")))
        } else {
            Ok(keys)
        }
    }

    /// Validates the section, and reads `ca_file` into `ca`. Errors are added to `layers`.
    pub(crate) fn check(&mut self, layers: &mut Layers) {
        if let Err((key, problem)) = self.validate() {
            crate::invalid(layers, &[SECTION, key], problem);
        }
    }

    fn validate(&mut self) -> Result<(), (&'static str, String)> {
        let required = |key| (key, "it is required".to_owned());
        let Some(url) = &self.url else {
            return if self.query.is_some() { Err(required("url")) } else { Ok(()) };
        };
        let address = parse_address(url).map_err(|problem| ("url", problem.to_owned()))?;
        self.username.as_ref().ok_or_else(|| required("username"))?;
        if !has_parameter(self.query.as_ref().ok_or_else(|| required("query"))?, 1) {
            let problem = "it must select by the user name, as in SELECT hash FROM devices WHERE name = $1";
            return Err(("query", problem.to_owned()));
        }
        let (key, pem) = match (&self.ca, &self.ca_file) {
            (Some(_), Some(_)) => return Err(("ca", "set either ca or ca_file".to_owned())),
            (Some(text), None) => ("ca", Pem::decode(text.as_bytes())),
            (None, Some(path)) => ("ca_file", Pem::read(path)),
            (None, None) => return Ok(()),
        };
        if !address.tls {
            return Err((key, "it has no effect unless the URL ends with ?sslmode=verify-full".to_owned()));
        }
        let pem = pem.map_err(|error| (key, error.to_string()))?;
        self.ca = Some(pem.as_str().to_owned());
        pem.certificates().map(drop).map_err(|error| (key, error.to_string()))
    }
}

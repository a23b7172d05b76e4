//! The stored form of authenticator settings, and of listeners' authenticator chains.

use mast_base::masking::mask_field;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_config::given::Settings;
use mast_config::secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The settings of an authenticator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuthenticatorObject {
    /// `jwt` or `http`.
    pub name: String,
    /// A disabled authenticator is skipped, but keeps its settings.
    pub enabled: bool,
    /// The keys of `[jwt]` or `[http_auth]`.
    pub settings: Settings,
}

impl Object for AuthenticatorObject {
    const KIND: &'static str = "authenticator";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }

    fn shown(&self) -> Value {
        json!({ "name": self.name, "enabled": self.enabled, "settings": self.open_settings() })
    }
}

/// The authenticator chain of a listener that the configuration file defines.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainObject {
    pub listener: String,
    pub authenticators: Vec<String>,
}

impl Object for ChainObject {
    const KIND: &'static str = "chain";

    fn name(&self) -> Vec<String> {
        vec![self.listener.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}

/// The entries of `headers`. `None` if it is neither a list of strings nor a string.
fn header_lines(headers: &Value) -> Option<Vec<&str>> {
    match headers {
        Value::String(text) => Some(text.split(',').map(str::trim).filter(|line| !line.is_empty()).collect()),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => None,
    }
}

fn redacted(header: &str) -> String {
    format!("{}: ...", header.split(':').next().unwrap_or_default().trim())
}

impl AuthenticatorObject {
    /// The settings that are safe to show: header values are redacted.
    pub fn open_settings(&self) -> Settings {
        let mut settings = Settings::from_iter(
            self.settings.iter().map(|(key, value)| (key.clone(), mask_field(key, value))),
        );
        if let Some(headers) = settings.get_mut("headers") {
            *headers =
                header_lines(headers).map_or(json!("..."), |lines| lines.into_iter().map(redacted).collect());
        }
        settings
    }

    /// Replaces each header or other value that is in the form of [`Self::open_settings`] with the one in `stored`.
    pub fn restore_headers(&mut self, stored: &Settings) -> Result<(), Problem> {
        for (key, value) in &mut self.settings {
            *value = secret::restored(key, value, stored)
                .map_err(|message| Problem::invalid(message, "send the secret itself").at("settings"))?;
        }
        let Some(headers) = self.settings.get_mut("headers") else { return Ok(()) };
        let Some(mut lines) = header_lines(headers) else { return Ok(()) };
        let mut unused = stored.get("headers").and_then(header_lines).unwrap_or_default();
        for line in lines
            .iter_mut()
            .filter(|line| line.split_once(':').is_some_and(|(_, value)| value.trim() == "..."))
        {
            let shown = redacted(line);
            let at = unused.iter().position(|header| redacted(header).eq_ignore_ascii_case(&shown));
            *line = unused.remove(at.ok_or_else(|| {
                let message = format!("\"{shown}\" stands for a stored header, but none has this name");
                Problem::invalid(message, "send the header with its value").at("settings")
            })?);
        }
        *headers = json!(lines);
        Ok(())
    }
}

//! Masks the secrets that can stand inside any text: private keys, and credentials in URLs.

use serde_json::Value;

/// Shown in place of a secret.
pub const HIDDEN: &str = "********";

const SECRET_NAMES: [&str; 7] = ["p", "pw", "code", "jwt", "sas", "hash", "hmac"];
const SECRET_NAME_PARTS: [&str; 8] = ["pass", "pwd", "secret", "token", "key", "sig", "auth", "credential"];
/// On these hosts, and below them, a webhook's path is its credential.
const SECRET_HOSTS: [&str; 9] = [
    "hooks.slack.com",
    "hooks.slack-gov.com",
    "api.telegram.org",
    "webhook.office.com",
    "hooks.zapier.com",
    "maker.ifttt.com",
    "make.com",
    "hc-ping.com",
    "ntfy.sh",
];
/// On any host, a segment of at least this length is a credential if an earlier one contains `hook`.
const MIN_KEY_BYTES: usize = 20;

/// Where the credential in a webhook's path begins. `url` starts after the scheme.
fn secret_path_start(url: &str) -> Option<usize> {
    let url = url.split('?').next()?.to_ascii_lowercase();
    let (authority, path) = url.split_once('/')?;
    let host = authority.rsplit('@').next()?.split(':').next()?.trim_end_matches('.');
    let is_in =
        |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if SECRET_HOSTS.into_iter().any(is_in) {
        return Some(authority.len() + 1);
    }
    let (_, rest) = path.split_once("hook")?.1.split_once('/')?;
    let is_discord = is_in("discord.com")
        || is_in("discordapp.com")
        || rest.split_once('/').is_some_and(|(id, _)| id.parse::<u64>().is_ok());
    (is_discord || rest.split('/').any(|segment| segment.len() >= MIN_KEY_BYTES))
        .then(|| url.len() - rest.len())
}

/// Masks `NAME=VALUE` if the name suggests a credential. A placeholder such as `${password}` is not one.
pub fn mask_parameter(parameter: &str) -> String {
    let Some((name, value)) = parameter.split_once('=') else { return parameter.to_owned() };
    let lowercase = name.trim().to_ascii_lowercase();
    let is_secret =
        SECRET_NAMES.contains(&&*lowercase) || SECRET_NAME_PARTS.iter().any(|part| lowercase.contains(part));
    let is_placeholder = value.trim().starts_with("${") && value.ends_with('}');
    if is_secret && !value.is_empty() && !is_placeholder {
        format!("{name}={HIDDEN}")
    } else {
        parameter.to_owned()
    }
}

/// `url` starts after the scheme.
fn mask_url(url: &str) -> String {
    let authority = url.split(['/', '?']).next().unwrap_or_default();
    let url = authority.rfind('@').map_or_else(|| url.to_owned(), |at| format!("{HIDDEN}{}", &url[at..]));
    if let Some(start) = secret_path_start(&url) {
        return format!("{}{HIDDEN}", &url[..start]);
    }
    match url.split_once('?') {
        Some((path, query)) => {
            format!("{path}?{}", Vec::from_iter(query.split('&').map(mask_parameter)).join("&"))
        }
        None => url,
    }
}

/// Where a URL ends, or the next one of a list begins.
fn url_end(text: &str) -> usize {
    let ends = |(at, character): &(usize, char)| match character {
        ',' => text[at + 1..].trim_start_matches(char::is_alphabetic).starts_with("://"),
        other => other.is_whitespace() || ['"', '\\'].contains(other),
    };
    text.char_indices().find(ends).map_or(text.len(), |(at, _)| at)
}

fn mask_urls(mut text: &str) -> String {
    let mut masked = String::new();
    while let Some((before, rest)) = text.split_once("://") {
        let (url, after) = rest.split_at(url_end(rest));
        masked.extend([before, "://", &mask_url(url)]);
        text = after;
    }
    masked + text
}

/// A key that was cut off is masked to the end of the text, or of its JSON string.
fn mask_private_keys(mut text: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    let mut masked = String::new();
    while let Some((before, rest)) = text.split_once(LABEL) {
        masked.extend([before.rsplit_once("-----BEGIN").map_or(before, |(public, _)| public), HIDDEN]);
        let end = rest.find(LABEL).map_or(rest.len(), |at| at + LABEL.len());
        text = &rest[rest[..end].find('"').unwrap_or(end)..];
    }
    masked + text
}

pub fn mask_text(text: &str) -> String {
    mask_urls(&mask_private_keys(text))
}

/// Masks all texts in a value. Each item of an HTTP authenticator's `body` is a parameter.
pub fn mask_value(value: &Value) -> Value {
    match value {
        Value::String(text) => mask_text(text).into(),
        Value::Array(items) => items.iter().map(mask_value).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), mask_field(name, value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// Like [`mask_value`], for the field with this name.
pub fn mask_field(name: &str, value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| mask_field(name, item)).collect(),
        Value::String(text) if name == "body" => {
            Vec::from_iter(text.split(',').map(mask_parameter)).join(",").into()
        }
        other => mask_value(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_part_of_a_text_is_masked() {
        for (text, expected) in [
            ("http://h/write?db=a&u=ann&p=S", "http://h/write?db=a&u=ann&p=*"),
            (
                "http://a?API_Key=S,S,https://b?x=1&sig=S failed",
                "http://a?API_Key=*,https://b?x=1&sig=* failed",
            ),
            ("nats://ann:S@h:4222/a@b", "nats://*@h:4222/a@b"),
            ("https://hooks.slack.com/services/S", "https://hooks.slack.com/*"),
            ("https://Hooks.Slack.com:443/services/S", "https://Hooks.Slack.com:443/*"),
            ("https://discordapp.com/api/webhooks/1/S", "https://discordapp.com/api/webhooks/*"),
            ("https://ptb.discord.com/api/v10/webhooks/1/S", "https://ptb.discord.com/api/v10/webhooks/*"),
            ("https://ann:S@chat.example/hooks/SSSSSSSSSSSSSSSSSSSSSSSSSS", "https://*@chat.example/hooks/*"),
            ("https://example.com/api/v1/webhooks/mqtt", "https://example.com/api/v1/webhooks/mqtt"),
            ("http://h?password=${password}", "http://h?password=${password}"),
            ("a\n-----BEGIN EC PRIVATE KEY-----\nS\n-----END EC PRIVATE KEY-----\nb", "a\n*\nb"),
            (r#"{"cert":"-----BEGIN PRIVATE KEY-----\nS"#, r#"{"cert":"*"#),
        ] {
            let masked = mask_text(text);
            assert_eq!(masked, expected.replace('*', HIDDEN));
            assert_eq!(mask_text(&masked), masked);
        }
    }
}

//! The request bodies that chat services accept for a line of text.

use bytes::Bytes;
use mast_config::connector::{Address, Connector, Format};
use mast_core::identity::ALARM_TOPIC;
use serde_json::{Value, json};
use std::borrow::Cow;

/// Discord has the lowest limit, which is 2,000 characters.
const MAX_TEXT_BYTES: usize = 1900;

/// Whether people read what a webhook sends, so that its test should send a message.
pub fn is_for_people(connector: &Connector) -> bool {
    let format = connector.keys.format;
    format.is_chat()
        || matches!(format, Format::Auto | Format::Raw | Format::Json)
            && connector.routes.to_remote(ALARM_TOPIC).is_some()
}

/// The format that the chat at a well-known address expects.
pub fn format_of(address: &Address) -> Option<Format> {
    let known = [
        (".hooks.slack.com", Format::Slack),
        (".discord.com", Format::Discord),
        (".discordapp.com", Format::Discord),
        (".logic.azure.com", Format::Teams),
        (".api.powerplatform.com", Format::Teams),
        (".chat.googleapis.com", Format::GoogleChat),
        (".ntfy.sh", Format::Ntfy),
    ];
    let host = format!(".{}", address.host.to_ascii_lowercase());
    known.into_iter().find(|(domain, _)| host.ends_with(domain)).map(|(_, format)| format)
}

/// A message's field `text`, or else its topic and payload.
fn text_of(topic: &str, payload: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct WithText {
        text: String,
    }
    let mut text = match serde_json::from_slice(payload) {
        Ok(WithText { text }) if !text.trim().is_empty() => text,
        _ => format!("{topic}: {}", String::from_utf8_lossy(&payload[..payload.len().min(MAX_TEXT_BYTES)])),
    };
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.push('…');
    }
    text
}

/// A workflow answers 202 to any body, but shows only Adaptive Cards.
fn teams_message(text: &str) -> Value {
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{ "type": "TextBlock", "text": text, "wrap": true }],
    });
    json!({ "type": "message", "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "content": card }] })
}

/// Breaks up Markdown's `[label](address)` and `[label]: address`.
fn without_labelled_links(text: &str) -> String {
    text.replace("](", "] (").replace("]:", "] :")
}

/// Discord reports that it could not store a message only if the request waits for that.
pub(super) fn path<'a>(connector: &Connector, address: &'a Address) -> Cow<'a, str> {
    if connector.keys.format != Format::Discord || address.parameter("wait").is_some() {
        return Cow::Borrowed(&address.path);
    }
    let separator = if address.path.contains('?') { '&' } else { '?' };
    Cow::Owned(format!("{}{separator}wait=true", address.path))
}

/// Tenants and devices choose parts of the text, so it must not be able to mention anyone, or to hide a link's address.
pub(crate) fn body(connector: &Connector, tenant: &str, topic: &str, payload: &[u8]) -> Bytes {
    let mut text = text_of(topic, payload);
    if connector.is_shared {
        // On one line, or a device could make its second one look like a message of another tenant.
        text = format!("[{tenant}] {}", text.replace(char::is_control, " "));
    }
    let message = match connector.keys.format {
        Format::Slack => {
            json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") })
        }
        Format::Discord => {
            json!({ "content": without_labelled_links(&text), "allowed_mentions": { "parse": [] } })
        }
        Format::Teams => teams_message(&without_labelled_links(&text)),
        // Its mentions and links are in angle brackets, and it has no escape for those.
        Format::GoogleChat => json!({ "text": without_labelled_links(&text).replace('<', "\u{ff1c}") }),
        Format::Ntfy | Format::Auto | Format::Raw | Format::Json | Format::JsonEachRow | Format::Influx => {
            return text.into();
        }
    };
    message.to_string().into()
}

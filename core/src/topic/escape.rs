//! Escapes the names of clients for the topics and properties that other clients receive.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;

/// Whether a receiver may treat a packet with this character as malformed (MQTT 5, 1.5.4), as libmosquitto does.
pub(crate) fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xFDD0..=0xFDEF).contains(&code) || code & 0xFFFE == 0xFFFE
}

/// Percent-encodes the disallowed characters, and those in `also`.
pub(crate) fn escape<'a>(text: &'a str, also: &[char]) -> Cow<'a, str> {
    let is_escaped = |character| is_disallowed(character) || also.contains(&character);
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_escaped(character) {
            escaped.extend(character.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

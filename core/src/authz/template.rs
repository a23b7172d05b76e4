//! Rule strings with placeholders: `%c` is the client ID, `%u` the user name, `%t` the tenant and `${name}` an
//! attribute. `%%` is a literal percent sign. EMQX's `${clientid}`, `${username}` and `${client_attrs.name}` work too.
//!
//! A value is unusable if it is missing, empty or too long, or contains `/`, `+`, `#` or NUL. An allow rule with an
//! unusable value matches nothing. A deny rule matches as if the value could be anything.

use super::glob;
use super::policy::Who;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The longest value that is substituted. This bounds the resolved rules that each session keeps.
const MAX_VALUE_BYTES: usize = 1024;
/// Marks an unusable value while a filter is built. No valid filter or value contains this character.
const UNUSABLE: char = '\0';

/// EMQX's placeholders that have no value in a rule.
const UNSUPPORTED: [&str; 13] = [
    "$",
    "cert_common_name",
    "cert_subject",
    "cert_pem",
    "client_attrs",
    "client_attrs.",
    "mountpoint",
    "password",
    "peerhost",
    "peername",
    "peerport",
    "proto_name",
    "proto_ver",
];

/// A string with placeholders.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Template {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Text(Box<str>),
    Client,
    User,
    Tenant,
    Attribute(Box<str>),
}

/// Why a string is not a valid template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplateError {
    /// `%` is followed by a character other than `c`, `u`, `t` or `%`.
    Unknown(char),
    /// `%` at the end.
    Ends,
    /// `${` without `}`, or with nothing in between.
    Attribute,
    /// The string contains NUL.
    Nul,
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TemplateError::Unknown(c) => write!(
                f,
                "\"%{}\" is not a placeholder: expected %c, %u, %t, ${{attribute}}, or %% for a percent sign",
                c.escape_debug()
            ),
            TemplateError::Ends => f.write_str("a percent sign is written as %%"),
            TemplateError::Attribute => f.write_str("an attribute is written as ${name}"),
            TemplateError::Nul => f.write_str("it contains a NUL character"),
        }
    }
}

impl core::error::Error for TemplateError {}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// A placeholder is unknown or incomplete, or the string contains NUL.
    pub fn parse(text: &str) -> Result<Template, TemplateError> {
        if text.contains('\0') {
            return Err(TemplateError::Nul);
        }
        let mut parts = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(['%', '$']) {
            plain.push_str(&rest[..at]);
            let tail = &rest[at..];
            let (part, used) = if let Some(name) = tail.strip_prefix("${") {
                let end = name.find('}').filter(|n| *n > 0).ok_or(TemplateError::Attribute)?;
                (Part::Attribute(Box::from(&name[..end])), end + 3)
            } else if let Some(after) = tail.strip_prefix('$') {
                plain.push('$');
                rest = after;
                continue;
            } else {
                match tail[1..].chars().next() {
                    Some('c') => (Part::Client, 2),
                    Some('u') => (Part::User, 2),
                    Some('t') => (Part::Tenant, 2),
                    Some('%') => {
                        plain.push('%');
                        rest = &tail[2..];
                        continue;
                    }
                    Some(c) => return Err(TemplateError::Unknown(c)),
                    None => return Err(TemplateError::Ends),
                }
            };
            if !plain.is_empty() {
                parts.push(Part::Text(core::mem::take(&mut plain).into()));
            }
            parts.push(part);
            rest = &tail[used..];
        }
        plain.push_str(rest);
        if !plain.is_empty() {
            parts.push(Part::Text(plain.into()));
        }
        parts.shrink_to_fit();
        Ok(Template { parts })
    }

    /// Checks a new rule for placeholders that would silently stand for a missing attribute. Stored rules may have them.
    ///
    /// # Errors
    /// A message that names the placeholder.
    pub fn check_placeholders(&self) -> Result<(), String> {
        for part in &self.parts {
            if let Part::Attribute(name) = part
                && (UNSUPPORTED.contains(&&**name) || name.starts_with(['.', ' ']) || name.ends_with(' '))
            {
                return Err(alloc::format!(
                    "${{{}}} is not supported: expected ${{username}}, ${{clientid}} or ${{client_attrs.NAME}}",
                    name.escape_debug()
                ));
            }
        }
        Ok(())
    }

    /// The text, if there are no placeholders in it.
    #[must_use]
    pub fn plain(&self) -> Option<&str> {
        match &*self.parts {
            [] => Some(""),
            [Part::Text(text)] => Some(text),
            _ => None,
        }
    }

    pub(super) fn has_client_id(&self) -> bool {
        self.has_placeholder(&Part::Client, "clientid")
    }

    pub(super) fn has_user(&self) -> bool {
        self.has_placeholder(&Part::User, "username")
    }

    fn has_placeholder(&self, short: &Part, long: &str) -> bool {
        self.parts
            .iter()
            .any(|part| part == short || matches!(part, Part::Attribute(name) if &**name == long))
    }

    /// The bytes of literal text, and the number of placeholders.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        let bytes = self.parts.iter().map(|p| if let Part::Text(t) = p { t.len() } else { 0 }).sum();
        (bytes, self.parts.iter().filter(|p| p.is_placeholder()).count())
    }

    /// The text with each placeholder replaced by `x`, so that the rest of it can be validated.
    #[must_use]
    pub fn sample(&self) -> String {
        self.parts.iter().map(|p| if let Part::Text(t) = p { t } else { "x" }).collect()
    }

    /// Builds the filter for a client. If a value is unusable, an allow rule yields `None`, and in a deny rule that
    /// level becomes `+`.
    pub(super) fn filter(&self, who: &Who<'_>, denies: bool) -> Option<Box<str>> {
        if let Some(plain) = self.plain() {
            return Some(Box::from(plain));
        }
        let mut out = String::new();
        let mut has_unusable = false;
        for part in &self.parts {
            match part.value(who) {
                // A substituted value must not grant access to `$` topics, just as a wildcard does not.
                Some(value)
                    if !denies && out.is_empty() && part.is_placeholder() && value.starts_with('$') =>
                {
                    return None;
                }
                Some(value) => out.push_str(value),
                None if denies => {
                    has_unusable = true;
                    out.push(UNUSABLE);
                }
                None => return None,
            }
        }
        Some(if has_unusable { widen_unusable_levels(&out) } else { out }.into_boxed_str())
    }

    /// If the client has a value that cannot be substituted, the filter with `#` from that value's level on.
    pub(super) fn filter_below_special_value(&self, who: &Who<'_>) -> Option<String> {
        let mut out = String::new();
        for part in &self.parts {
            match part.value(who) {
                Some(value) => out.push_str(value),
                None if part.raw_value(who).is_none_or(str::is_empty) => out.push(UNUSABLE),
                None => {
                    out.truncate(out.rfind('/').map_or(0, |slash| slash + 1));
                    out.push('#');
                    return Some(widen_unusable_levels(&out));
                }
            }
        }
        None
    }

    /// A filter that matches whatever this one can match with any values.
    pub(super) fn widest(&self) -> String {
        let marker = String::from(UNUSABLE);
        widen_unusable_levels(
            &self.parts.iter().map(|p| if let Part::Text(t) = p { t } else { &*marker }).collect::<String>(),
        )
    }

    /// Whether `text` matches this template as a glob pattern. A `*` in a substituted value is literal. In a deny rule,
    /// an unusable value matches any text.
    pub(super) fn matches_glob(&self, who: &Who<'_>, denies: bool, text: &str) -> bool {
        if let Some(pattern) = self.plain() {
            return glob::glob_matches(pattern, text);
        }
        let mut pieces = alloc::vec![String::new()];
        for part in &self.parts {
            match (part, part.value(who)) {
                (Part::Text(pattern), _) => {
                    for (n, piece) in pattern.split('*').enumerate() {
                        if n > 0 {
                            pieces.push(String::new());
                        }
                        glob::extend(&mut pieces, piece);
                    }
                }
                (_, Some(value)) => glob::extend(&mut pieces, value),
                (_, None) if denies => pieces.push(String::new()),
                (_, None) => return false,
            }
        }
        glob::matches_split(&pieces, text)
    }

    /// Like [`Template::matches_glob`], but every `*` is literal.
    pub(super) fn equals(&self, who: &Who<'_>, denies: bool, text: &str) -> bool {
        if let Some(plain) = self.plain() {
            return plain == text;
        }
        let mut pieces = alloc::vec![String::new()];
        for part in &self.parts {
            match part.value(who) {
                Some(value) => glob::extend(&mut pieces, value),
                None if denies => pieces.push(String::new()),
                None => return false,
            }
        }
        glob::matches_split(&pieces, text)
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| match part {
            Part::Text(text) => f.write_str(&escape(text)),
            Part::Client => f.write_str("%c"),
            Part::User => f.write_str("%u"),
            Part::Tenant => f.write_str("%t"),
            Part::Attribute(name) => write!(f, "${{{name}}}"),
        })
    }
}

/// Replaces each level that contains an unusable value with `+`.
fn widen_unusable_levels(filter: &str) -> String {
    let levels: Vec<&str> = filter.split('/').map(|l| if l.contains(UNUSABLE) { "+" } else { l }).collect();
    levels.join("/")
}

fn escape(text: &str) -> Cow<'_, str> {
    if text.contains('%') { text.replace('%', "%%").into() } else { text.into() }
}

impl Part {
    const fn is_placeholder(&self) -> bool {
        !matches!(self, Part::Text(_))
    }

    /// The part's text for a client; `None` if the value is unusable.
    fn value<'a>(&'a self, who: &Who<'a>) -> Option<&'a str> {
        let value = self.raw_value(who);
        if !self.is_placeholder() {
            return value;
        }
        value.filter(|v| !v.is_empty() && v.len() <= MAX_VALUE_BYTES && !v.contains(['/', '+', '#', '\0']))
    }

    fn raw_value<'a>(&'a self, who: &Who<'a>) -> Option<&'a str> {
        match self {
            Part::Text(text) => Some(&**text),
            Part::Client => Some(who.client_id),
            Part::User => who.user,
            Part::Tenant => Some(who.tenant),
            // An attribute of the same name comes first, because stored rules can refer to one.
            Part::Attribute(name) => who.claims.attribute(name).or_else(|| match &**name {
                "clientid" => Some(who.client_id),
                "username" => who.user,
                other => who.claims.attribute(other.strip_prefix("client_attrs.")?),
            }),
        }
    }
}

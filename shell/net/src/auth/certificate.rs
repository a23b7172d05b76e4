//! Maps a verified client certificate to a user: extracts its names and evaluates the `[[certificate]]` rules in order.

use mast_config::certificate_rule::CertificateRule;
use mast_core::authz::glob_matches;
use mast_core::identity::Claims;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use super::chain::{Denial, User};
use mast_config::UsernameFrom;
use mast_config::certificate_rule::{Fingerprint, SUBJECT_ATTRIBUTES};

/// Maximum length of a user name or client id pattern derived from a certificate.
const MAX_NAME_BYTES: usize = 256;

/// Why a client certificate gives no user name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateNameError {
    #[error("the client certificate cannot be parsed")]
    Unparsable,
    #[error("the client certificate has no such name")]
    Missing,
    #[error("the client certificate has several common names")]
    Ambiguous,
    #[error("the name in the client certificate is not plain text")]
    BadText,
}

/// The names in a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// Alternative names: DNS, e-mail, URI.
    pub sans: Vec<String>,
    /// Subject attributes, keyed by short name such as `CN`. The value is `None` if it is not a string.
    pub subject: Vec<(&'static str, Option<String>)>,
}

impl CertificateNames {
    /// Reads a certificate that TLS has verified.
    pub fn read(der: &[u8]) -> Result<Self, CertificateNameError> {
        let parsed = X509Certificate::from_der(der);
        let (_, parsed) = parsed.map_err(|_| CertificateNameError::Unparsable)?;
        let mut names = Self::default();
        for part in parsed.subject().iter_attributes() {
            let oid = part.attr_type().to_id_string();
            if let Some((word, _)) = SUBJECT_ATTRIBUTES.iter().find(|(_, id)| *id == oid) {
                names.subject.push((word, part.as_str().ok().map(str::to_owned)));
            }
        }
        let general = parsed.subject_alternative_name().map_err(|_| CertificateNameError::Unparsable)?;
        for name in general.iter().flat_map(|g| &g.value.general_names) {
            match name {
                GeneralName::DNSName(t) | GeneralName::RFC822Name(t) | GeneralName::URI(t) => {
                    names.sans.push((*t).to_owned());
                }
                GeneralName::OtherName(..)
                | GeneralName::X400Address(_)
                | GeneralName::DirectoryName(_)
                | GeneralName::EDIPartyName(_)
                | GeneralName::IPAddress(_)
                | GeneralName::RegisteredID(_)
                | GeneralName::Invalid(..) => {}
            }
        }
        Ok(names)
    }

    /// The common name, if there is exactly one.
    pub fn cn(&self) -> Result<&str, CertificateNameError> {
        let mut cns = self.subject.iter().filter(|(word, _)| *word == "CN");
        match (cns.next(), cns.next()) {
            (Some((_, cn)), None) => cn.as_deref().ok_or(CertificateNameError::BadText),
            (Some(_), Some(_)) => Err(CertificateNameError::Ambiguous),
            (None, _) => Err(CertificateNameError::Missing),
        }
    }

    /// The user name taken directly from the certificate, without rules. `None` for [`UsernameFrom::None`].
    pub fn user_name(&self, from: UsernameFrom) -> Result<Option<String>, CertificateNameError> {
        let name = match from {
            UsernameFrom::None => return Ok(None),
            UsernameFrom::Cn => self.cn()?,
            UsernameFrom::San => self.sans.first().ok_or(CertificateNameError::Missing)?,
        };
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
            return Err(CertificateNameError::BadText);
        }
        Ok(Some(name.to_owned()))
    }
}

fn is_match(rule: &CertificateRule, names: &CertificateNames) -> bool {
    rule.cn.as_ref().is_none_or(|p| names.cn().is_ok_and(|cn| glob_matches(p, cn)))
        && rule.san.as_ref().is_none_or(|p| names.sans.iter().any(|san| glob_matches(p, san)))
        && rule.subject.iter().all(|(word, pattern)| {
            let is_match = |value: &Option<String>| value.as_ref().is_some_and(|v| glob_matches(pattern, v));
            names.subject.iter().any(|(have, value)| have == word && is_match(value))
        })
}

/// Builds the user for a certificate that the rule matches. `None` if a placeholder cannot be filled.
fn user_of(rule: &CertificateRule, names: &CertificateNames) -> Option<User> {
    let san = match &rule.san {
        Some(pattern) => names.sans.iter().find(|san| glob_matches(pattern, san)),
        None => names.sans.first(),
    };
    let fill = |template: &str, user: Option<&str>| {
        let values = [("%cn", names.cn().ok()), ("%san", san.map(String::as_str)), ("%u", user)];
        fill(template, &values)
    };
    let name = fill(&rule.user, None)?;
    let client_id = match &rule.client_id {
        Some(pattern) => Some(fill(pattern, Some(&name))?),
        None => None,
    };
    Some(User {
        name,
        tenant: rule.tenant.clone(),
        client_id,
        expires: None,
        claims: Claims::default().with_client_type(rule.client_type),
    })
}

/// Like [`map_issued`]. If no rule matches, the field `from` holds the user name.
pub(super) fn map_or_name(
    rules: &[CertificateRule],
    names: &CertificateNames,
    issuers: &[Fingerprint],
    from: UsernameFrom,
) -> Result<Option<User>, Denial> {
    if let Some(user) = map_issued(rules, names, issuers)? {
        return Ok(Some(user));
    }
    let name = names.user_name(from).map_err(|_| Denial::NotAuthorized)?;
    Ok(name.map(|name| User { name, ..User::default() }))
}

/// Applies the first matching rule. Returns `Ok(None)` if no rule matches.
///
/// The certificate is of the CA with the fingerprints `issuers`. If rules name that CA, only they apply, and one of them must match.
pub fn map_issued(
    rules: &[CertificateRule],
    names: &CertificateNames,
    issuers: &[Fingerprint],
) -> Result<Option<User>, Denial> {
    let names_issuer = |rule: &CertificateRule| rule.issuer.is_some_and(|issuer| issuers.contains(&issuer));
    let is_bound = rules.iter().any(names_issuer);
    let applies = |rule: &&CertificateRule| if is_bound { names_issuer(rule) } else { rule.issuer.is_none() };
    match rules.iter().filter(applies).find(|rule| is_match(rule, names)) {
        None if is_bound => Err(Denial::NotAuthorized),
        None => Ok(None),
        // If the matching rule needs a name that the certificate lacks, refuse the client instead of trying later
        // rules.
        Some(rule) => user_of(rule, names).map(Some).ok_or(Denial::NotAuthorized),
    }
}

/// Replaces the placeholders in `template`. Returns `None` if a value is missing or contains a wildcard, `%` or a
/// control character, or if the result is empty or too long.
fn fill(template: &str, values: &[(&str, Option<&str>)]) -> Option<String> {
    let mut out = String::new();
    let mut rest = template;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        let tail = &rest[at..];
        match values.iter().find(|(word, _)| tail.starts_with(word)) {
            Some((word, value)) => {
                let value = value.filter(|v| {
                    !v.is_empty() && !v.contains(['*', '%']) && !v.chars().any(char::is_control)
                })?;
                out.push_str(value);
                rest = &tail[word.len()..];
            }
            None => {
                out.push('%');
                rest = &tail[1..];
            }
        }
    }
    out.push_str(rest);
    (!out.is_empty() && out.len() <= MAX_NAME_BYTES).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::CertificateKeys;
    use mast_config::certificate_rule::rule;

    fn keys(cn: &str, subject: &[&str], user: &str, client_id: &str) -> CertificateKeys {
        let some = |t: &str| (!t.is_empty()).then(|| t.to_owned());
        CertificateKeys {
            client_type: None,
            cn: some(cn),
            san: None,
            subject: subject.iter().map(|s| (*s).to_owned()).collect(),
            tenant: Some("acme".into()),
            user: user.into(),
            client_id: some(client_id),
            issuer: None,
        }
    }

    fn names(cn: &str, o: &[&str]) -> CertificateNames {
        let mut subject = vec![("CN", Some(cn.to_owned()))];
        subject.extend(o.iter().map(|o| ("O", Some((*o).to_owned()))));
        CertificateNames { sans: vec![format!("{cn}.example")], subject }
    }

    fn map(rules: &[CertificateRule], names: &CertificateNames) -> Result<Option<User>, Denial> {
        map_issued(rules, names, &[])
    }

    #[test]
    fn a_star_in_a_certificate_rule_matches_any_text() {
        for (pattern, text, yes) in [
            ("*", "", true),
            ("dev-*", "dev-1", true),
            ("dev-*", "xdev-1", false),
            ("*-a-*-b", "1-a-2-b", true),
            ("a*a", "a", false),
            ("ab*ba", "aba", false),
            ("a", "ab", false),
            ("", "", true),
        ] {
            assert_eq!(glob_matches(pattern, text), yes, "{pattern} {text}");
        }
    }

    #[test]
    fn the_first_matching_certificate_rule_decides() {
        let build = |k: &CertificateKeys| rule(k).unwrap_or_else(|e| panic!("{e:?}"));
        let rules =
            [build(&keys("admin-*", &["O=acme"], "root", "")), build(&keys("*", &[], "u-%cn", "%u-*"))];
        let user = |n: &CertificateNames| map(&rules, n).unwrap_or_else(|e| panic!("{e:?}")).map(|u| u.name);
        assert_eq!(user(&names("admin-1", &["acme"])).as_deref(), Some("root"));
        // The organisation is a separate attribute: "O=acme" inside another value does not match.
        assert_eq!(user(&names("admin-1, O=acme", &["x, O=acme"])).as_deref(), Some("u-admin-1, O=acme"));
        let second = map(&rules, &names("d1", &[])).unwrap_or_default().unwrap_or_else(|| panic!("a user"));
        assert_eq!((second.client_id.as_deref(), second.tenant.as_deref()), (Some("u-d1-*"), Some("acme")));
        assert_eq!(map(&rules, &CertificateNames::default()), Ok(None));
    }

    #[test]
    fn a_certificate_name_that_would_inject_a_wildcard_or_placeholder_is_refused() {
        let rules = [rule(&keys("*", &[], "%cn", "%u*")).unwrap_or_else(|e| panic!("{e:?}"))];
        for bad in ["*", "a*b", "%san", "a\nb", ""] {
            assert_eq!(map(&rules, &names(bad, &[])), Err(Denial::NotAuthorized), "{bad:?}");
        }
    }

    #[test]
    fn a_certificate_rule_needs_a_condition_known_subject_attributes_and_a_user() {
        assert_eq!(rule(&keys("", &[], "%cn", "")).map_err(|e| e.0), Err("cn"));
        assert_eq!(rule(&keys("", &["XX=1"], "%cn", "")).map_err(|e| e.0), Err("subject"));
        assert_eq!(rule(&keys("*", &[], "", "")).map_err(|e| e.0), Err("user"));
    }
}

//! Validates a `[[certificate]]` rule, which maps client certificates to a user. `mast-net` applies it.

use super::CertificateKeys;
use mast_core::identity::ClientType;

/// The subject attributes that a rule may name, with their object identifiers.
pub const SUBJECT_ATTRIBUTES: [(&str, &str); 10] = [
    ("CN", "2.5.4.3"),
    ("O", "2.5.4.10"),
    ("OU", "2.5.4.11"),
    ("C", "2.5.4.6"),
    ("ST", "2.5.4.8"),
    ("L", "2.5.4.7"),
    ("serialNumber", "2.5.4.5"),
    ("UID", "0.9.2342.19200300.100.1.1"),
    ("DC", "0.9.2342.19200300.100.1.25"),
    ("emailAddress", "1.2.840.113549.1.9.1"),
];

/// The SHA-256 digest of a CA's certificate.
pub type Fingerprint = [u8; 32];

fn fingerprint(text: &str) -> Option<Fingerprint> {
    let digits = text.rsplit('=').next()?.chars().filter(|c| *c != ':').map(|c| c.to_digit(16));
    let digits: Vec<u32> = digits.collect::<Option<_>>().filter(|digits: &Vec<u32>| digits.len() == 64)?;
    Some(std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8))
}

/// A validated rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateRule {
    pub issuer: Option<Fingerprint>,
    pub cn: Option<String>,
    pub san: Option<String>,
    pub subject: Vec<(&'static str, String)>,
    pub tenant: Option<String>,
    pub user: String,
    pub client_id: Option<String>,
    pub client_type: Option<ClientType>,
}

/// Validates the keys of a rule. An error holds the invalid key and a message.
pub fn rule(keys: &CertificateKeys) -> Result<CertificateRule, (&'static str, String)> {
    let problem = "expected the output of `openssl x509 -in ca.pem -noout -fingerprint -sha256`";
    let issuer = keys
        .issuer
        .as_deref()
        .map(|text| fingerprint(text).ok_or_else(|| ("issuer", problem.to_owned())))
        .transpose()?;
    let mut subject = Vec::new();
    for text in &keys.subject {
        let part = text.split_once('=').and_then(|(word, pattern)| {
            let known =
                SUBJECT_ATTRIBUTES.iter().find(|(known, _)| known.eq_ignore_ascii_case(word.trim()))?;
            Some((known.0, pattern.trim().to_owned()))
        });
        let words = || SUBJECT_ATTRIBUTES.map(|(word, _)| word).join(", ");
        let problem = || {
            (
                "subject",
                format!(
                    "\"{text}\" is not an attribute and a pattern, such as \"O=acme\"; attributes: {}",
                    words()
                ),
            )
        };
        subject.push(part.ok_or_else(problem)?);
    }
    if issuer.is_none() && keys.cn.is_none() && keys.san.is_none() && subject.is_empty() {
        return Err((
            "cn",
            "a rule needs a condition: cn, san or subject; cn = \"*\" matches every common name".into(),
        ));
    }
    if keys.user.is_empty() {
        return Err(("user", "a rule needs a user name".into()));
    }
    let client_type = |name: &str| {
        ClientType::parse(name)
            .ok_or_else(|| ("client_type", format!("expected device or application, not \"{name}\"")))
    };
    let rule = CertificateRule {
        issuer,
        cn: keys.cn.clone(),
        san: keys.san.clone(),
        subject,
        tenant: keys.tenant.clone(),
        user: keys.user.clone(),
        client_id: keys.client_id.clone(),
        client_type: keys.client_type.as_deref().map(client_type).transpose()?,
    };
    Ok(rule)
}

impl CertificateRule {
    /// Whether every certificate that has a common name satisfies it.
    pub fn matches_all(&self) -> bool {
        self.issuer.is_none()
            && self.cn.as_deref() == Some("*")
            && self.san.is_none()
            && self.subject.is_empty()
    }
}

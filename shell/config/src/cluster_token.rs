//! The cluster token: one line with everything that a node needs to join a cluster.
//!
//! ```text
//! mast-cluster-v1/NAME/ADDRESS,ADDRESS/GENERATION/SECRET[/also:GENERATION/SECRET]/CHECKSUM
//! ```
//!
//! The checksum is the start of the SHA-256 of the text before the last slash. No error of this module quotes a token.

use crate::cluster::{Cluster, Role, is_name, with_port};
use crate::error::Origin;
use crate::kind::Raw;
use crate::layers::Layers;
use aws_lc_rs::digest::{SHA256, digest};
use mast_base::masking::HIDDEN;
use mast_base::user_file::Limit;
use std::fmt;

const PREFIX: &str = "mast-cluster-v";
const VERSION: &str = "1";
const SECOND_SECRET: &str = "also:";
const SECRET_DIGITS: usize = 64;
const CHECKSUM_DIGITS: usize = 8;
const FIELDS: usize = 6;

/// A token lists route ports. The other two ports keep the distance that they have by default.
const LEAF_PORT_DISTANCE: u16 = 1200;
const CLIENT_PORT_DISTANCE: u16 = 2000;

/// Why a token cannot be read or made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("{0}")]
    Unreadable(String),
    #[error("this is not a cluster token, which starts with `{PREFIX}`; `mast cluster token` prints it")]
    NotAToken,
    #[error("the cluster token is cut short; copy the whole line that `mast cluster token` prints")]
    Truncated,
    #[error("the cluster token is mistyped: its checksum does not match; copy it again")]
    Mistyped,
    #[error("the cluster token comes from a newer version of mast; upgrade this node")]
    Newer,
    #[error("a cluster token cannot have a second line with `also:`; use `mast cluster token --rotate`")]
    SecondLine,
    #[error("the cluster token has an invalid {0}")]
    Invalid(&'static str),
    #[error("the cluster's name may contain only letters, digits, - and _")]
    Name,
    #[error(
        "\"{0}\" is not an address such as \"core1\" or \"10.0.0.1:6222\", with a port from 2001 to 64335"
    )]
    Address(String),
    #[error("{0} is listed twice")]
    Duplicate(String),
    #[error("a cluster needs the address of at least one core node")]
    NoCores,
}

#[derive(Clone, PartialEq, Eq)]
struct Secret {
    /// Counts the rotations, and so tells the new secret from the old one.
    generation: u32,
    digits: String,
}

impl Secret {
    fn parse(generation: &str, digits: &str) -> Result<Secret, TokenError> {
        if !is_hex(digits, SECRET_DIGITS) {
            return Err(TokenError::Invalid("secret"));
        }
        let generation = generation.parse::<u32>().ok().filter(|generation| *generation < u32::MAX);
        Ok(Secret { generation: generation.ok_or(TokenError::Invalid("generation"))?, digits: digits.into() })
    }
}

/// How far the rotation of a token's secret has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotation {
    /// The token has one secret.
    Idle,
    /// Nodes use the old secret, and know the new one.
    Announced,
    /// Nodes use the new secret, and still know the old one.
    Switched,
}

/// A cluster's name, core addresses and secret. Only [`Token::expose`] and [`Token::secrets`] reveal the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    name: String,
    cores: Vec<String>,
    first: Secret,
    second: Option<Secret>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("name", &self.name).field("cores", &self.cores).finish_non_exhaustive()
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn checksum(body: &str) -> String {
    hex(&digest(&SHA256, body.as_bytes()).as_ref()[..CHECKSUM_DIGITS / 2])
}

fn ends_like_a_token(text: &str) -> bool {
    let mut fields = text.rsplit('/');
    fields.next().is_some_and(|field| is_hex(field, CHECKSUM_DIGITS))
        && fields.next().is_some_and(|field| is_hex(field, SECRET_DIGITS))
}

/// Whether a secret is meant to be a token. Either end suffices, so that a damaged token is not taken for a plain secret.
pub fn is_token(text: &str) -> bool {
    let has_version =
        |rest: &str| rest.split_once('/').is_some_and(|(version, _)| version.parse::<u32>().is_ok());
    text.split(PREFIX).skip(1).any(has_version) || text.split_whitespace().any(ends_like_a_token)
}

/// Whether a word contains a token's secret, or much of it.
pub fn reveals_secret(word: &str) -> bool {
    let is_secret =
        |field: &str| field.bytes().take_while(u8::is_ascii_hexdigit).count() >= SECRET_DIGITS / 2;
    ends_like_a_token(word.trim()) || word.contains(PREFIX) && word.split('/').any(is_secret)
}

/// Hides the tokens in a message.
pub(crate) fn mask(text: &str) -> String {
    let ends_word = |character: char| character.is_whitespace() || matches!(character, '"' | '`' | '\\');
    let mut masked = String::new();
    for piece in text.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        masked.extend([if reveals_secret(word) { HIDDEN } else { word }, &piece[word.len()..]]);
    }
    masked
}

/// The host and port of an address that names its port.
fn split_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

fn check_cores(cores: &[String]) -> Result<(), TokenError> {
    let ports = CLIENT_PORT_DISTANCE + 1..=u16::MAX - LEAF_PORT_DISTANCE;
    let mut seen = std::collections::BTreeSet::new();
    for address in cores {
        let is_valid = address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
            && split_port(address).is_none_or(|(_, port)| ports.contains(&port));
        let full = with_port(address, 6222).filter(|_| is_valid);
        let full = full.ok_or_else(|| TokenError::Address(mask(address)))?;
        if !seen.insert(full.to_ascii_lowercase()) {
            return Err(TokenError::Duplicate(address.clone()));
        }
    }
    if cores.is_empty() { Err(TokenError::NoCores) } else { Ok(()) }
}

impl Token {
    /// The token of a new cluster. `secret` must be random.
    pub fn new(name: &str, cores: Vec<String>, secret: [u8; 32]) -> Result<Token, TokenError> {
        Token::checked(name, cores, Secret { generation: 1, digits: hex(&secret) }, None)
    }

    fn checked(
        name: &str,
        cores: Vec<String>,
        first: Secret,
        second: Option<Secret>,
    ) -> Result<Token, TokenError> {
        if !is_name(name) {
            return Err(TokenError::Name);
        }
        check_cores(&cores)?;
        Ok(Token { name: name.to_owned(), cores, first, second })
    }

    /// Ignores white space, which a terminal or a mail program may have added.
    pub fn parse(text: &str) -> Result<Token, TokenError> {
        if !is_token(text) {
            let is_start = !text.trim().is_empty() && format!("{PREFIX}{VERSION}").starts_with(text.trim());
            return Err(if is_start { TokenError::Truncated } else { TokenError::NotAToken });
        }
        let text_without_space = String::from_iter(text.split_whitespace());
        let (body, sum) = text_without_space.rsplit_once('/').ok_or(TokenError::Truncated)?;
        let fields = Vec::from_iter(body.split('/'));
        if sum != checksum(body) {
            let is_whole = fields.len() + 1 >= FIELDS
                && fields[0].len() > PREFIX.len()
                && fields.last().is_some_and(|secret| secret.len() > SECRET_DIGITS / 2)
                && sum.len() >= CHECKSUM_DIGITS;
            return Err(if text.lines().any(|line| line.trim_start().starts_with(SECOND_SECRET)) {
                TokenError::SecondLine
            } else if is_whole {
                TokenError::Mistyped
            } else {
                TokenError::Truncated
            });
        }
        if fields[0].strip_prefix(PREFIX) != Some(VERSION) {
            return Err(TokenError::Newer);
        }
        let [_, name, cores, generation, digits, rest @ ..] = &fields[..] else {
            return Err(TokenError::Invalid("number of fields"));
        };
        let first = Secret::parse(generation, digits)?;
        let second = match rest {
            [] => None,
            [generation, digits] => {
                Some(Secret::parse(generation.trim_start_matches(SECOND_SECRET), digits)?)
            }
            _ => return Err(TokenError::Invalid("number of fields")),
        };
        if second.as_ref().is_some_and(|second| second.digits == first.digits) {
            return Err(TokenError::Invalid("second secret"));
        }
        Token::checked(name, cores.split(',').map(str::to_owned).collect(), first, second)
    }

    /// The token in `cluster.secret_file` or `cluster.secret`. `None` if the secret is a plain one, or there is none.
    pub fn configured(cluster: &Cluster) -> Result<Option<Token>, TokenError> {
        let text = match &cluster.secret_file {
            // A pipe can be read only once.
            Some(path) if path.metadata().is_ok_and(|file| !file.is_file()) => return Ok(None),
            Some(path) => {
                Limit::SMALL.read_text(path).map_err(|error| TokenError::Unreadable(error.to_string()))?
            }
            None => cluster.secret.clone().unwrap_or_default(),
        };
        is_token(&text).then(|| Token::parse(&text)).transpose()
    }

    /// The token's text, which is a credential for all of the cluster's data.
    pub fn expose(&self) -> String {
        let Token { name, cores, first, second } = self;
        let mut body =
            format!("{PREFIX}{VERSION}/{name}/{}/{}/{}", cores.join(","), first.generation, first.digits);
        if let Some(second) = second {
            body += &format!("/{SECOND_SECRET}{}/{}", second.generation, second.digits);
        }
        format!("{body}/{}", checksum(&body))
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The addresses of the core nodes: `host`, or `host:route_port`.
    pub fn cores(&self) -> &[String] {
        &self.cores
    }

    /// The secret that nodes use, and the other one of a rotation.
    pub fn secrets(&self) -> (&str, Option<&str>) {
        (&self.first.digits, self.second.as_ref().map(|second| second.digits.as_str()))
    }

    /// Whether both have a secret in common, and so belong to the same cluster.
    pub fn is_related_to(&self, other: &Token) -> bool {
        let (first, second) = other.secrets();
        std::iter::once(&self.first)
            .chain(&self.second)
            .any(|own| own.digits == first || Some(own.digits.as_str()) == second)
    }

    pub fn with_cores(self, cores: Vec<String>) -> Result<Token, TokenError> {
        check_cores(&cores)?;
        Ok(Token { cores, ..self })
    }

    pub fn rotation(&self) -> Rotation {
        match &self.second {
            None => Rotation::Idle,
            Some(second) if second.generation > self.first.generation => Rotation::Announced,
            Some(_) => Rotation::Switched,
        }
    }

    /// The token of a rotation's next step. The first step uses `secret`, which must be random.
    #[must_use]
    pub fn rotated(mut self, secret: [u8; 32]) -> Token {
        match (self.rotation(), &mut self.second) {
            (Rotation::Announced, Some(second)) => std::mem::swap(&mut self.first, second),
            (_, Some(_)) => self.second = None,
            (_, None) => {
                self.second = Some(Secret { generation: self.first.generation + 1, digits: hex(&secret) });
            }
        }
        self
    }

    /// The addresses at which edges reach the core nodes.
    fn leaf_addresses(&self) -> Vec<String> {
        let leaf = |address: &String| match split_port(address) {
            Some((host, port)) => format!("{host}:{}", port + LEAF_PORT_DISTANCE),
            None => address.clone(),
        };
        self.cores.iter().map(leaf).collect()
    }
}

/// Sets the keys that the configured token supplies, unless they are set. Returns whether there is a token.
pub(crate) fn add_defaults(layers: &mut Layers, cluster: &Cluster) -> bool {
    if cluster.secret_file.as_ref().is_some_and(|path| reveals_secret(&path.to_string_lossy())) {
        let problem = "expected the name of a file, but this is the cluster token itself";
        crate::invalid(layers, &["cluster", "secret_file"], problem.to_owned());
    }
    if cluster.role == Role::AllInOne {
        return false;
    }
    let (key, origin) = match &cluster.secret_file {
        Some(path) => ("secret_file", Origin::File { path: path.clone(), line: 1 }),
        None => ("secret", layers.origin(&["cluster", "secret"])),
    };
    let token = match Token::configured(cluster) {
        Ok(Some(token)) => token,
        // Admin commands load the configuration as users who cannot read the secret. The broker reports that.
        Ok(None) | Err(TokenError::Unreadable(_)) => return false,
        Err(error) => {
            crate::invalid(layers, &["cluster", key], error.to_string());
            return false;
        }
    };
    let list = |addresses: &[String]| Raw::List(addresses.iter().cloned().map(Raw::Str).collect());
    let mut defaults = vec![("name", Raw::Str(token.name.clone()))];
    if cluster.role.is_core() {
        defaults.push(("cores", list(&token.cores)));
    } else if cluster.nats.is_none() {
        defaults.push(("join", list(&token.leaf_addresses())));
    }
    let leaf_port = cluster.route_port.checked_add(LEAF_PORT_DISTANCE);
    let client_port = cluster.route_port.checked_sub(CLIENT_PORT_DISTANCE).filter(|port| *port > 0);
    if layers.is_set(&["cluster", "route_port"]) {
        defaults.extend(leaf_port.map(|port| ("leaf_port", Raw::Int(port.into()))));
        defaults.extend(client_port.map(|port| ("client_port", Raw::Int(port.into()))));
    }
    for (key, value) in defaults {
        if !layers.is_set(&["cluster", key]) {
            layers.add(vec!["cluster".to_owned(), key.to_owned()], &value, origin.clone());
        }
    }
    true
}

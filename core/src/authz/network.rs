//! IP networks in CIDR notation, such as `10.0.0.0/8`.

use alloc::string::String;
use core::fmt;
use core::net::IpAddr;
use ipnet::IpNet;

/// An IP network. IPv4-mapped IPv6 addresses (`::ffff:10.0.0.1`) are treated as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

/// Why a string is not a valid network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkError {
    /// The part before `/` is not an IP address.
    Address,
    /// The prefix length is not a number, or is too large for the address.
    Bits,
    /// The address has bits set after the prefix. Holds the network that was probably intended.
    HostBits(String),
}

impl fmt::Display for NetworkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetworkError::Address => {
                f.write_str("not a network, such as \"10.0.0.0/8\" or \"2001:db8::/32\"")
            }
            NetworkError::Bits => f.write_str("invalid prefix length: expected at most 32, or 128 for IPv6"),
            NetworkError::HostBits(meant) => {
                write!(f, "the address has bits set after the prefix; the network is \"{meant}\"")
            }
        }
    }
}

impl core::error::Error for NetworkError {}

impl Network {
    /// Parses `address/bits`, or a single address.
    ///
    /// # Errors
    /// See [`NetworkError`].
    pub fn parse(text: &str) -> Result<Network, NetworkError> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let base: IpAddr = address.parse().map_err(|_| NetworkError::Address)?;
        let base = base.to_canonical();
        let network = match bits {
            None => IpNet::from(base),
            Some(n) if n.bytes().all(|b| b.is_ascii_digit()) => {
                n.parse().ok().and_then(|bits| IpNet::new(base, bits).ok()).ok_or(NetworkError::Bits)?
            }
            Some(_) => return Err(NetworkError::Bits),
        };
        if network.network() == base {
            Ok(Network(network))
        } else {
            Err(NetworkError::HostBits(alloc::format!("{}", network.trunc())))
        }
    }

    /// Whether the network contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{Network, NetworkError};

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        let has = |network: &str, address: &str| {
            Network::parse(network).unwrap().contains(address.parse().unwrap())
        };
        assert!(has("10.0.0.0/8", "10.255.0.1") && !has("10.0.0.0/8", "11.0.0.1"));
        assert!(has("0.0.0.0/0", "192.0.2.1") && !has("0.0.0.0/0", "::1"));
        assert!(has("::/0", "2001:db8::1") && !has("::/0", "192.0.2.1"));
        assert!(has("192.0.2.7", "192.0.2.7") && !has("192.0.2.7/32", "192.0.2.8"));
        assert!(has("2001:db8::/33", "2001:db8:7fff::1") && !has("2001:db8::/33", "2001:db8:8000::1"));
        assert!(has("10.0.0.0/8", "::ffff:10.1.2.3"), "an IPv4-mapped address counts as IPv4");
    }

    #[test]
    fn an_invalid_network_is_rejected_with_the_specific_error() {
        let bad = |text| Network::parse(text).err();
        assert_eq!(bad("ten/8"), Some(NetworkError::Address));
        assert_eq!(bad(""), Some(NetworkError::Address));
        assert_eq!(bad("10.0.0.0/33"), Some(NetworkError::Bits));
        assert_eq!(bad("10.0.0.0/+8"), Some(NetworkError::Bits));
        assert_eq!(bad("10.0.0.0/"), Some(NetworkError::Bits));
        assert_eq!(bad("10.1.2.3/8"), Some(NetworkError::HostBits("10.0.0.0/8".into())));
    }
}

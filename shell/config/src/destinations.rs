//! The destinations that tenants' own connectors may reach.

use mast_core::authz::{Network, glob_matches};
use std::net::{IpAddr, SocketAddr};

/// Ranges that are not on the internet.
const PRIVATE: [&str; 12] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "64:ff9b::/32",
    "2002::/16",
    "fc00::/7",
    "fec0::/10",
    "ff00::/8",
];
/// Ranges that reach this machine or its cloud's metadata service.
const LOCAL: [&str; 6] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "::/96", "fe80::/10", "fd00:ec2::/32"];

fn is_in(ranges: &[&str], address: IpAddr) -> bool {
    ranges.iter().filter_map(|range| Network::parse(range).ok()).any(|range| range.contains(address))
}

/// One entry of `connectors.allow`.
#[derive(Clone, Debug, PartialEq)]
pub struct Destination {
    hosts: Hosts,
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq)]
enum Hosts {
    /// `local` is set if the entry itself names a local range, unlike `0.0.0.0/0`.
    Network {
        network: Network,
        local: bool,
    },
    Pattern(String),
}

impl Destination {
    pub fn parse(text: &str) -> Option<Destination> {
        let text = text.trim();
        let (hosts, port) = match text.rsplit_once(':') {
            Some((hosts, port)) if !hosts.contains(':') || hosts.ends_with(']') => {
                (hosts, Some(port.parse().ok()?))
            }
            Some(_) | None => (text, None),
        };
        let hosts = hosts.trim_matches(['[', ']']);
        let first = hosts.split('/').next().and_then(|address| address.parse::<IpAddr>().ok());
        let is_pattern =
            !hosts.is_empty() && hosts.bytes().all(|b| b.is_ascii_alphanumeric() || b"*.-_".contains(&b));
        let hosts = match first {
            Some(first) => Hosts::Network {
                network: Network::parse(hosts).ok()?,
                local: is_in(&LOCAL, first) && !first.is_unspecified(),
            },
            None if is_pattern => Hosts::Pattern(hosts.to_ascii_lowercase()),
            None => return None,
        };
        Some(Destination { hosts, port })
    }

    /// Whether it allows `address`, to which `host` was resolved.
    pub fn allows(&self, host: &str, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let is_local = is_in(&LOCAL, ip);
        self.port.is_none_or(|port| port == address.port())
            && match &self.hosts {
                Hosts::Network { network, local } => network.contains(ip) && (*local || !is_local),
                // A tenant may control the name's DNS records.
                Hosts::Pattern(pattern) => glob_matches(pattern, host) && !is_local && !is_in(&PRIVATE, ip),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_allowlist_entry_allows_only_the_addresses_that_it_names() {
        for (entry, host, address, allowed) in [
            ("*.example.com:443", "a.example.com", "203.0.113.1:443", true),
            ("*.example.com:443", "a.example.com", "203.0.113.1:80", false),
            ("*.example.com", "example.org", "203.0.113.1:80", false),
            ("*", "a.example.com", "10.0.0.1:80", false),
            ("*", "a.example.com", "127.0.0.1:80", false),
            ("*", "a.example.com", "[::ffff:127.0.0.1]:80", false),
            ("*", "a.example.com", "[::1]:80", false),
            ("*", "a.example.com", "[fd00::1]:80", false),
            ("0.0.0.0/0", "db", "10.0.0.1:80", true),
            ("0.0.0.0/0", "db", "127.0.0.1:80", false),
            ("0.0.0.0/0", "db", "0.0.0.0:80", false),
            ("0.0.0.0/0", "db", "169.254.1.1:80", false),
            ("::/0", "db", "[::1]:80", false),
            ("127.0.0.1:8080", "localhost", "127.0.0.1:8080", true),
            ("127.0.0.1:8080", "localhost", "127.0.0.1:18083", false),
            ("[2001:db8::/32]:9092", "kafka", "[2001:db8::7]:9092", true),
            ("2001:db8::/32", "kafka", "[2001:db9::7]:9092", false),
        ] {
            let destination = Destination::parse(entry).expect(entry);
            assert_eq!(
                destination.allows(host, address.parse().expect(address)),
                allowed,
                "{entry} {address}"
            );
        }
        for entry in ["", "a b", "10.0.0.0/33", "host:port", "https://a"] {
            assert_eq!(Destination::parse(entry), None, "{entry}");
        }
    }
}

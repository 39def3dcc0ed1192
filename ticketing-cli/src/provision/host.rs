//! The host and ports of a node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use serde::Deserialize;
use ticketing_program::input::check_address;
use ticketing_proto::address::{HostPort, without_brackets};
use ticketing_proto::limits::DEFAULT_PORT;

/// The offsets of the admin and peer ports from the client port.
const ADMIN: u16 = 1;
const PEER: u16 = 2;
/// The offset of the preferred HTTP port, which makes it 5280 by default. Nodes may be only three ports apart.
const HTTP: u16 = 55;
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// An IP address or a DNS name that a certificate can contain, in canonical form.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum Name {
    Ip(IpAddr),
    Dns(String),
}

impl Name {
    /// Returns the address, if it is known without DNS.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Dns(name) => (name == "localhost").then_some(Ipv4Addr::LOCALHOST.into()),
        }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_loopback())
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(ip) = without_brackets(text).parse().map(|ip: IpAddr| ip.to_canonical()) {
            return match ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
                true => {
                    Err(format!("{ip} is not the address of one host; use the one that clients connect to"))
                }
                false => Ok(Self::Ip(ip)),
            };
        }
        let name = text.trim_suffix('.').to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // Resolvers read such a name as an IPv4 address.
        let is_numeric = name.rsplit('.').take(1).flat_map(str::bytes).all(|byte| byte.is_ascii_digit());
        match name.len() <= 253 && name.split('.').all(is_label) && !is_numeric {
            true => Ok(Self::Dns(name)),
            false => {
                Err("expected a host name or an IP address, such as lock1.example or 10.0.0.1".to_owned())
            }
        }
    }
}

impl TryFrom<String> for Name {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Dns(name) => name.fmt(f),
        }
    }
}

/// A node's name and client port. The admin and peer ports follow that port.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Host {
    pub(super) name: Name,
    port: u16,
}

impl Host {
    /// Returns `None` if `port` leaves no room for the other ports.
    pub(crate) fn new(name: Name, port: u16) -> Option<Self> {
        (1..=u16::MAX - PEER).contains(&port).then_some(Self { name, port })
    }

    pub(crate) fn client(&self) -> String {
        self.address(self.port)
    }

    pub(crate) fn admin(&self) -> String {
        self.address(self.port + ADMIN)
    }

    pub(super) fn peer(&self) -> String {
        self.address(self.port + PEER)
    }

    /// Returns the client, admin and peer ports on `ip`.
    pub(crate) fn sockets(&self, ip: IpAddr) -> [SocketAddr; 3] {
        [0, ADMIN, PEER].map(|offset| SocketAddr::new(ip, self.port + offset))
    }

    /// Returns the candidates for the HTTP port, in order of preference.
    pub(super) fn http_ports(&self) -> impl Iterator<Item = u16> + use<> {
        let preferred = self.port.checked_add(HTTP).into_iter().flat_map(|first| first..=u16::MAX);
        preferred.chain((FIRST_UNPRIVILEGED_PORT..self.port).rev())
    }

    /// Returns whether `port` is the client, admin or peer port.
    pub(super) fn uses(&self, port: u16) -> bool {
        (self.port..=self.port + PEER).contains(&port)
    }

    pub(super) fn is_same_machine(&self, other: &Self) -> bool {
        self.name == other.name || self.name.ip().is_some_and(|ip| Some(ip) == other.name.ip())
    }

    /// Returns whether the two nodes would use the same port on one host.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.is_same_machine(other) && self.shares_ports(other)
    }

    /// Returns whether the two nodes have a port number in common.
    pub(super) const fn shares_ports(&self, other: &Self) -> bool {
        self.port.abs_diff(other.port) <= PEER
    }

    pub(crate) fn address(&self, port: u16) -> String {
        match &self.name {
            Name::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
            Name::Dns(name) => format!("{name}:{port}"),
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text.parse(), HostPort::split(text)) {
            (Ok(name), _) => Ok(Self { name, port: DEFAULT_PORT }),
            (Err(_), Some(HostPort { host, port, .. })) if text.parse::<IpAddr>().is_err() => {
                check_address(text)?;
                let name = host.parse()?;
                port.parse().ok().and_then(|port| Self::new(name, port)).ok_or_else(|| {
                    format!("the port must be at most {}, because a node uses the next two", u16::MAX - PEER)
                })
            }
            (Err(why), _) => Err(why),
        }
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_normalized() {
        for (text, peer) in [
            ("Lock1.Example.", "lock1.example:5227"),
            ("10.0.0.1:7000", "10.0.0.1:7002"),
            ("2001:DB8:0::1", "[2001:db8::1]:5227"),
            ("[::1]", "[::1]:5227"),
            ("[::ffff:10.0.0.1]:65533", "10.0.0.1:65535"),
        ] {
            assert_eq!(text.parse().map(|host: Host| host.peer()), Ok(peer.to_owned()));
        }
    }

    #[test]
    fn invalid_hosts_are_rejected_with_the_cause() {
        for text in
            ["", "3", "10.0.0.256", "127.1", "a,b", "a b", "-a", "a..b", "*.a", "[a]", "é", "a\"", "127.1:5"]
        {
            assert!(text.parse::<Host>().is_err_and(|why| why.contains("a host name")), "{text}");
        }
        for (text, cause) in [
            ("0.0.0.0", "not the address of one host"),
            ("::", "not the address of one host"),
            ("[::]:5225", "not the address of one host"),
            ("https://a", "not a URL"),
            ("a:0", "port from 1"),
            ("a:65534", "at most 65533"),
        ] {
            assert!(text.parse::<Host>().is_err_and(|why| why.contains(cause)), "{text}");
        }
    }
}

//! A node's credentials in a form that other nodes can compare with their own.
//!
//! Each secret appears only as a [`Tag`], and no tag leaves the peer connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use ticketing_program::{Access, Loaded};
use ticketing_proto::server::{Credential, Credentials};
use ticketing_tokio::Secret;

/// The name of the secret in `--secret-file`.
const SHARED: &str = "shared secret";
/// The name of what clients use on a node that checks no secret. Names in a credentials file have no spaces.
const NO_SECRET: &str = "no secret";
/// The description of those clients. Such a node does not check their responses, so they may have a secret.
pub(crate) const WITHOUT_SECRET: &str = "the connections without a secret";

/// Returns a MAC of its argument under each of the node's peer secrets.
pub(crate) type Mac<'a> = &'a dyn Fn(&[&[u8]]) -> Vec<[u8; 32]>;

/// Truncated MACs of one value. Members have a peer secret in common, so equal values have a MAC in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Tag(Vec<u64>);

impl Tag {
    fn new(mac: Mac<'_>, parts: &[&[u8]]) -> Self {
        let truncate = |mac: [u8; 32]| u64::from_be_bytes(*mac.first_chunk().expect("32 bytes"));
        Self(mac(parts).into_iter().map(truncate).collect())
    }

    fn of_secret(credential: &Credential, mac: Mac<'_>) -> Self {
        Self::new(mac, &[b"secret", credential.secret().expose()])
    }

    fn matches(&self, other: &Self) -> bool {
        self.0.iter().any(|mac| other.0.contains(mac))
    }

    fn is_identical(&self, other: &Self) -> bool {
        BTreeSet::from_iter(&self.0) == BTreeSet::from_iter(&other.0)
    }
}

/// The credentials that a node accepts.
#[derive(Default)]
pub(crate) struct Accepted {
    clients: Vec<Credential>,
    is_open: bool,
    has_tls: bool,
    /// The full and the read-only token, if the node has an admin API.
    admin_tokens: Option<[Secret; 2]>,
}

/// The credentials that the next start would accept, as of the last successful check of the files.
pub(crate) type NextAccepted = Arc<Mutex<Option<Accepted>>>;

impl Accepted {
    pub(crate) fn new(loaded: &Loaded, access: &Access, has_admin: bool) -> Self {
        // An empty secret is no credential.
        let shared = Credential::new(SHARED, loaded.secret.clone(), [""]).ok();
        let named = access.named().into_iter().flat_map(Credentials::as_slice).cloned();
        Self {
            clients: shared.into_iter().chain(named).collect(),
            is_open: access.keyring(loaded).is_open(),
            has_tls: loaded.tls.is_some(),
            admin_tokens: has_admin.then(|| [loaded.admin_token.clone(), access.admin_read_token().clone()]),
        }
    }
}

/// Nodes send this to each other, so keep it compatible with the last release.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Profile {
    clients: Vec<Client>,
    /// Whether the node accepts any secret.
    is_open: bool,
    has_tls: bool,
    admin_tokens: Option<[Tag; 2]>,
    /// The tag of a constant, which identifies the node's set of peer secrets.
    peer_secrets: Tag,
    /// A hash of the CAs for peers.
    pub(crate) peer_authorities: Option<[u8; 32]>,
}

/// A client credential.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Client {
    name: String,
    secret: Tag,
    prefixes: BTreeSet<String>,
    is_read_only: bool,
}

impl Client {
    fn new(credential: &Credential, mac: Mac<'_>) -> Self {
        Self {
            name: if credential.secret().is_empty() { NO_SECRET } else { credential.name() }.to_owned(),
            secret: Tag::of_secret(credential, mac),
            prefixes: credential.prefixes().map(str::to_owned).collect(),
            is_read_only: credential.is_read_only(),
        }
    }

    /// Returns whether this credential allows all that `other` does.
    fn includes(&self, other: &Self) -> bool {
        covers(&self.prefixes, &other.prefixes) && (other.is_read_only || !self.is_read_only)
    }

    fn describe(&self) -> String {
        match self.name.as_str() {
            SHARED => format!("the {SHARED}"),
            NO_SECRET => WITHOUT_SECRET.to_owned(),
            name => format!("the credential {name:?}"),
        }
    }
}

/// Returns whether each of the `others` starts with one of the `prefixes`. Both are sorted, and are read once.
fn covers<'a>(
    prefixes: impl IntoIterator<Item = &'a String>,
    others: impl IntoIterator<Item = &'a String>,
) -> bool {
    let mut prefixes = prefixes.into_iter().peekable();
    others.into_iter().all(|other| {
        // The strings that start with a prefix are adjacent, so one that is passed covers no later string.
        while prefixes.next_if(|&prefix| prefix < other && !other.starts_with(prefix)).is_some() {}
        prefixes.peek().is_some_and(|&prefix| other.starts_with(prefix))
    })
}

impl Profile {
    pub(crate) fn new(accepted: &Accepted, mac: Mac<'_>) -> Self {
        let token = |token: &Secret| Tag::new(mac, &[b"admin token", token.expose()]);
        Self {
            clients: accepted.clients.iter().map(|credential| Client::new(credential, mac)).collect(),
            is_open: accepted.is_open,
            has_tls: accepted.has_tls,
            admin_tokens: accepted.admin_tokens.as_ref().map(|tokens| tokens.each_ref().map(token)),
            peer_secrets: Tag::new(mac, &[b"peer secrets"]),
            peer_authorities: None,
        }
    }

    /// Names the credentials that the two nodes do not have in common.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let clients: BTreeSet<String> =
            self.index().lacking(other).chain(other.index().lacking(self)).collect();
        let mut differences = Vec::from_iter(clients);
        let mut add = |differs: bool, what: &str| differences.extend(differs.then(|| what.to_owned()));
        add(self.is_open != other.is_open, "whether clients need a secret");
        add(self.has_tls != other.has_tls, "whether clients need TLS");
        if let Some((own, other)) = self.admin_tokens.as_ref().zip(other.admin_tokens.as_ref()) {
            add(!own[0].matches(&other[0]), "the admin token");
            add(!own[1].matches(&other[1]), "the read-only admin token");
        }
        add(!self.peer_secrets.is_identical(&other.peer_secrets), "the peer secrets");
        add(self.peer_authorities != other.peer_authorities, "the CAs for peers");
        differences
    }

    pub(crate) fn index(&self) -> Index<'_> {
        let macs =
            self.clients.iter().flat_map(|client| client.secret.0.iter().map(move |&mac| (mac, client)));
        Index { profile: self, by_mac: macs.collect() }
    }
}

/// A profile whose credentials can be looked up by secret, so that a comparison takes linear time.
pub(crate) struct Index<'a> {
    profile: &'a Profile,
    by_mac: BTreeMap<u64, &'a Client>,
}

impl Index<'_> {
    fn find(&self, secret: &Tag) -> Option<&Client> {
        secret.0.iter().find_map(|mac| self.by_mac.get(mac).copied())
    }

    /// Returns the credentials of this node's clients, once each and with their current rights.
    ///
    /// A `recent` credential counts while the node accepts it. A `connected` one always counts, because a connection
    /// outlives the replacement of a shared secret.
    pub(crate) fn in_use(
        &self,
        connected: &[Credential],
        recent: &[Credential],
        mac: Mac<'_>,
    ) -> Vec<Client> {
        let mut in_use = BTreeMap::new();
        for (credentials, must_be_accepted) in [(connected, false), (recent, true)] {
            for used in credentials {
                let secret = Tag::of_secret(used, mac);
                let client = match self.find(&secret) {
                    Some(current) => current.clone(),
                    None if must_be_accepted && !self.profile.is_open => continue,
                    None => Client::new(used, mac),
                };
                in_use.insert(secret, client);
            }
        }
        in_use.into_values().collect()
    }

    /// Like [`in_use`](Self::in_use) for `recent` credentials, but omits those that are still `in_use`.
    pub(crate) fn idle(&self, recent: &[Credential], in_use: &[Client], mac: Mac<'_>) -> Vec<Client> {
        let active: BTreeSet<&Tag> = in_use.iter().map(|client| &client.secret).collect();
        let mut idle = self.in_use(&[], recent, mac);
        idle.retain(|client| !active.contains(&client.secret));
        idle
    }

    /// Says what this node would refuse of a client that uses `used` with the node `other`.
    pub(crate) fn refuses(&self, used: &Client, other: &Profile) -> Option<String> {
        if self.profile.has_tls != other.has_tls {
            return Some(format!("the connections {} TLS", if other.has_tls { "with" } else { "without" }));
        }
        self.refuses_credential(used)
    }

    /// Like [`refuses`](Self::refuses), but ignores TLS.
    pub(crate) fn refuses_credential(&self, used: &Client) -> Option<String> {
        match self.find(&used.secret) {
            None if self.profile.is_open => None,
            None => Some(used.describe()),
            Some(own) => (!own.includes(used)).then(|| format!("some rights of {}", used.describe())),
        }
    }

    /// Describes the credentials of `other` that this node lacks, or has under another name or with other rights.
    fn lacking(&self, other: &Profile) -> impl Iterator<Item = String> {
        let is_known = |client: &Client| {
            let own = self.find(&client.secret);
            own.is_some_and(|own| own.name == client.name && own.includes(client) && client.includes(own))
        };
        other.clients.iter().filter(move |client| !is_known(client)).map(Client::describe)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};

    use super::*;

    fn credential(name: &str, secret: &str, prefixes: &[&str]) -> Credential {
        Credential::new(name, Secret::new(secret.as_bytes()), prefixes).unwrap()
    }

    fn mac(peer_secrets: &[u8]) -> impl Fn(&[&[u8]]) -> Vec<[u8; 32]> {
        move |parts: &[&[u8]]| {
            let under = |key: &u8| {
                let mut hasher = DefaultHasher::new();
                (key, parts).hash(&mut hasher);
                hasher.finish().to_be_bytes().repeat(4).try_into().unwrap()
            };
            peer_secrets.iter().map(under).collect()
        }
    }

    fn profile(peer_secrets: &[u8], clients: &[Credential]) -> Profile {
        Profile::new(&Accepted { clients: clients.to_vec(), ..Accepted::default() }, &mac(peer_secrets))
    }

    #[test]
    fn a_node_refuses_a_secret_that_it_lacks() {
        let both = [credential("ci", "old", &[""]), credential("ci", "new", &[""])];
        let stale = profile(&[1], &both[..1]);
        let rotated = profile(&[1], &both);
        assert_eq!(stale.index().refuses(&rotated.clients[0], &rotated), None);
        assert_eq!(stale.index().refuses(&rotated.clients[1], &rotated).unwrap(), "the credential \"ci\"");
        assert_eq!(stale.differences(&rotated), ["the credential \"ci\""]);
    }

    #[test]
    fn a_node_refuses_the_rights_and_the_transport_that_it_lacks() {
        let with = |prefixes| profile(&[1], &[credential("ci", "secret", prefixes)]);
        let wide = with(&["a/x", "b"]);
        let refusal = |node: Profile| node.index().refuses(&wide.clients[0], &wide);
        assert_eq!(refusal(with(&["b", "a/"])), None);
        assert!(refusal(with(&["b"])).unwrap().starts_with("some rights"));
        assert!(refusal(profile(&[1], &[credential("ci", "secret", &[""]).read_only()])).is_some());
        assert!(refusal(Profile { has_tls: true, ..wide.clone() }).unwrap().ends_with("without TLS"));
        assert!(wide.differences(&with(&["b", "a/x"])).is_empty());
    }

    #[test]
    fn secrets_are_recognized_during_a_rotation_of_the_peer_secret() {
        let clients = [credential("ci", "secret", &[""])];
        let before = profile(&[1], &clients);
        let during = profile(&[2, 1], &clients);
        assert_eq!(before.index().refuses(&during.clients[0], &during), None);
        assert_eq!(before.differences(&during), ["the peer secrets"]);
        assert!(during.differences(&profile(&[1, 2], &clients)).is_empty());
    }

    #[test]
    fn a_recent_secret_counts_only_while_the_node_accepts_it() {
        let [old, new] = ["old", "new"].map(|secret| credential(secret, secret, &["a"]));
        let node = profile(&[1], &[credential("new", "new", &["b"])]);
        let recent = [old, new.clone(), new];
        assert_eq!(node.index().in_use(&[], &recent, &mac(&[1])), node.clients);
        assert_eq!(node.index().in_use(&recent[..1], &recent, &mac(&[1])).len(), 2);
    }

    #[test]
    fn prefixes_are_compared_like_every_pair_of_them() {
        let words = ["", "a", "aa", "ab", "abb", "b", "ba"].map(str::to_owned);
        let subset =
            |bits: u32| words.iter().enumerate().filter(move |(at, _)| bits >> at & 1 == 1).map(|it| it.1);
        for own in 0..1 << words.len() {
            for others in 0..1 << words.len() {
                let expected = subset(others).all(|other| subset(own).any(|own| other.starts_with(own)));
                assert_eq!(covers(subset(own), subset(others)), expected, "{own:b} {others:b}");
            }
        }
    }

    #[test]
    fn the_maximum_number_of_prefixes_is_read_once() {
        let prefixes: BTreeSet<String> = (0..Credential::MAX_PREFIXES).map(|at| format!("{at}/")).collect();
        let reads = Cell::new(0);
        let counted = || prefixes.iter().inspect(|_| reads.set(reads.get() + 1));
        assert!(covers(counted(), counted()));
        assert_eq!(reads.get(), 2 * Credential::MAX_PREFIXES);
    }
}

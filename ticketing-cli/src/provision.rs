//! `ticketing cluster init`, `issue` and `renew`: generate the files of a cluster, without contacting it.
//!
//! ```text
//! DIR/ca       the CA key, the inventory of nodes, and the secrets for future nodes
//! DIR/nodeN    everything that node N needs
//! DIR/client   everything that a client needs
//! ```

pub(crate) mod args;
mod authority;
mod bind;
mod files;
pub(crate) mod host;
pub(crate) mod inventory;
pub(crate) mod layout;
mod warnings;

use std::path::Path;
use std::time::SystemTime;

use ticketing_cluster::{ClusterConfig, PeerTls, Security};
use ticketing_program::output;

use self::args::{InitArgs, IssueArgs, RenewArgs};
use self::authority::{Authority, new_key};
use self::files::File;
use self::inventory::{Inventory, Node};
use self::layout::{ADMIN_TOKEN, CA_CERT, CA_KEY, CLIENT_SECRET, INVENTORY, NODE_CERT, NODE_KEY, SECRETS};
use crate::exit::{Failure, say};

const CA_DIR: &str = "ca";
const CLIENT_DIR: &str = "client";

/// Writes the files of a new cluster.
pub(crate) fn init(args: &InitArgs) -> Result<(), Failure> {
    let mut inventory = Inventory::new(args.name.clone());
    inventory.aliases = args.aliases.clone();
    inventory.bind = args.bind;
    inventory.days = args.validity.days.unwrap_or(inventory.days);
    for host in &args.hosts {
        inventory.add(host.clone(), None)?;
    }
    if let Some(why) = bind::mismatch(&inventory) {
        return Err(Failure::usage(format_args!(
            "--bind does not suit the hosts: {why}; omit it, or behind NAT pass 0.0.0.0 for IPv4 hosts and :: for \
             IPv6 hosts"
        )));
    }
    for node in inventory.nodes.clone() {
        inventory.enable_http(node.id)?;
    }
    let authority = Authority::generate(SystemTime::now())?;
    let secrets = SECRETS.iter().map(|name| Ok(File::secret(name, random_secret()?)));
    let secrets: Vec<File> = secrets.collect::<Result<_, Failure>>()?;
    let ca_cert = File::public(CA_CERT, authority.certificate());

    let ca = [ca_cert, File::secret(CA_KEY, authority.key()), inventory_file(&inventory)];
    let mut directories = vec![(CA_DIR.to_owned(), [&ca[..], &secrets].concat())];
    directories.extend(initial_nodes(&inventory, &authority, &secrets)?);
    directories.push(client_directory(&inventory, &authority, &secrets));
    files::create(&args.out, &directories)?;

    if inventory.nodes.len() < 3 {
        say(format_args!("warning: a cluster needs three nodes to tolerate a failure"));
    }
    warn(&inventory, inventory.days);
    let env = quoted(&args.out.join(CLIENT_DIR).join(layout::ENV));
    let ca = quoted(&args.out.join(CA_DIR));
    output(format_args!(
        "{}Set up a client's shell:\n  . {env}\n\
         Keep {ca} private. `ticketing cluster issue` and `renew` need it.\n",
        start_instructions(&args.out, &inventory)
    ))
}

/// Writes the files of a node that is to join the cluster, or of all nodes of its successor.
pub(crate) fn issue(args: &IssueArgs) -> Result<(), Failure> {
    let ca = args.dir.join(CA_DIR);
    let (mut inventory, authority) = open(&ca)?;
    let secrets = SECRETS.iter().map(|name| Ok(File::secret(name, files::read(&ca.join(name))?)));
    let secrets: Vec<File> = secrets.collect::<Result<_, Failure>>()?;
    let days = args.validity.days.unwrap_or(inventory.days);
    let client = args.dir.join(CLIENT_DIR);
    if let Some(name) = &args.new_cluster {
        inventory.start_over(name)?;
        inventory.days = days;
        let is_current = client_files(&inventory).iter().all(|file| files::is_current(&client, file));
        let mut directories = initial_nodes(&inventory, &authority, &secrets)?;
        if !client.exists() {
            // A backup has only the `ca` directory.
            directories.push(client_directory(&inventory, &authority, &secrets));
        }
        files::create(&args.dir, &directories)?;
        files::replace(&ca, &inventory_file(&inventory))?;
        let for_clients = if is_current { String::new() } else { update_client(&client, &inventory)? };
        warn(&inventory, days);
        return output(format_args!(
            "First stop all old nodes and wait for their leases to expire, or a lock can have two holders.\n\
             {}{for_clients}",
            start_instructions(&args.dir, &inventory)
        ));
    }

    // A cluster that runs despite a mismatch has a network that suits it, and gets only a warning.
    let had_mismatch = bind::mismatch(&inventory).is_some();
    let has_http = inventory.nodes.iter().any(|node| node.http_port.is_some());
    let replaced = args.replace.map(|id| inventory.remove(id)).transpose()?;
    let host = args.host.as_ref().or(replaced.as_ref().map(|old| &old.host));
    let host = host.expect("clap requires a host or --replace");
    let http_port = replaced.as_ref().filter(|old| old.host == *host).and_then(|old| old.http_port);
    let node = inventory.add(host.clone(), http_port)?;
    if let Some(why) = bind::mismatch(&inventory).filter(|_| !had_mismatch) {
        return Err(Failure::usage(format_args!(
            "{why}; change or remove `bind` in {}",
            ca.join(INVENTORY).display()
        )));
    }
    let node = if has_http { inventory.enable_http(node.id)? } else { node };
    let files = node_files(&inventory, &node, &authority, &secrets, days, layout::JOIN_ONLY)?;
    files::create(&args.dir, &[(node.directory(), files)])?;
    files::replace(&ca, &inventory_file(&inventory))?;
    let for_clients = update_client(&client, &inventory)?;

    warn(&inventory, days);
    let id = node.id;
    let peer = node.host.peer();
    let join = match &replaced {
        Some(old) => format!("  ticketing cluster replace {} {id} {peer}", old.id),
        None => format!("  ticketing cluster add {id} {peer}\n  ticketing cluster promote {id}"),
    };
    output(format_args!(
        "Copy the node's directory to its host, and start the node there:\n  {}\n\
         Then make it a member:\n{join}\n{for_clients}",
        serve_command(&args.dir, &node)
    ))
}

/// Replaces the certificates of some or all nodes.
pub(crate) fn renew(args: &RenewArgs) -> Result<(), Failure> {
    let ca = args.dir.join(CA_DIR);
    let (mut inventory, authority) = open(&ca)?;
    args.ids.iter().try_for_each(|&id| inventory.position(id).map(drop))?;
    let days = args.validity.days.unwrap_or(inventory.days);
    let is_selected = |node: &Node| args.ids.is_empty() || args.ids.contains(&node.id);
    let mut renewed = Vec::new();
    let mut rekeyed = Vec::new();
    for node in inventory.nodes.iter().filter(|node| is_selected(node)) {
        let directory = args.dir.join(node.directory());
        let key_path = directory.join(NODE_KEY);
        let certificate_path = directory.join(NODE_CERT);
        // The directory may have been moved to its host.
        let old_key = files::read_existing(&key_path)?;
        let has_key = old_key.is_some();
        let key = match old_key {
            // A CA is replaced after a theft, and must not certify the stolen keys.
            Some(key) if authority.has_certified(&certificate_path, &key_path) => key,
            _ => {
                let key = new_key()?;
                renewed.push((directory.clone(), File::secret(NODE_KEY, key.clone())));
                if has_key {
                    rekeyed.push(node.id);
                }
                key
            }
        };
        let certificate = certify(&inventory, node, &authority, &key, days)?;
        renewed.push((directory, certificate));
    }
    if days != inventory.days && inventory.nodes.iter().all(is_selected) {
        inventory.days = days;
        renewed.push((ca, inventory_file(&inventory)));
    }
    let mut text = "Copy these files to their nodes, then reload each node:\n".to_owned();
    for (directory, file) in &renewed {
        files::replace(directory, file)?;
        // An earlier renewal may have written a key that the node does not have yet.
        if file.name == NODE_CERT {
            text +=
                &format!("  {} {}\n", quoted(&directory.join(NODE_CERT)), quoted(&directory.join(NODE_KEY)));
        }
    }
    for id in rekeyed {
        say(format_args!(
            "node {id} has a new key, because its {NODE_CERT} was not this CA's certificate for the old one"
        ));
    }
    warn(&inventory, days);
    output(format_args!("{text}"))
}

/// Returns 256 random bits as a line of text.
pub(crate) fn random_secret() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| Failure::internal(format_args!("cannot generate a secret: {error}")))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect())
}

/// Reads the `ca` directory.
fn open(ca: &Path) -> Result<(Inventory, Authority), Failure> {
    let path = ca.join(INVENTORY);
    let text = files::read(&path).map_err(|Failure { message, .. }| {
        Failure::usage(format_args!("{message}; --dir must be the --out of `ticketing cluster init`"))
    })?;
    let inventory = Inventory::parse(&text)
        .map_err(|why| Failure::usage(format_args!("invalid inventory {}: {why}", path.display())))?;
    Ok((inventory, Authority::read(&ca.join(CA_CERT), &ca.join(CA_KEY))?))
}

/// Returns the directories of the nodes that bootstrap a cluster.
fn initial_nodes(
    inventory: &Inventory,
    authority: &Authority,
    secrets: &[File],
) -> Result<Vec<(String, Vec<File>)>, Failure> {
    let files = |node| node_files(inventory, node, authority, secrets, inventory.days, "");
    inventory.nodes.iter().map(|node| Ok((node.directory(), files(node)?))).collect()
}

/// Returns the contents of a node's directory. `settings` go into its cluster file.
fn node_files(
    inventory: &Inventory,
    node: &Node,
    authority: &Authority,
    secrets: &[File],
    days: u16,
    settings: &str,
) -> Result<Vec<File>, Failure> {
    let key = new_key()?;
    let own = [
        certify(inventory, node, authority, &key, days)?,
        File::secret(NODE_KEY, key),
        File::public(CA_CERT, authority.certificate()),
        File::public(layout::SERVE, layout::serve(inventory, node)),
        File::public(
            layout::CLUSTER,
            layout::cluster(inventory, &format!("{settings}{}", layout::peer_tls())),
        ),
    ];
    Ok([&own[..], secrets].concat())
}

/// Issues a node's certificate, and applies the checks that the node will apply when it starts.
fn certify(
    inventory: &Inventory,
    node: &Node,
    authority: &Authority,
    key: &str,
    days: u16,
) -> Result<File, Failure> {
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::usage(format_args!("cannot issue a certificate for node {}: {error}", node.id))
    };
    let names = [&node.host.name].into_iter().chain(&inventory.aliases).map(ToString::to_string).collect();
    let (certificate, is_shortened) =
        authority.issue(node.id, names, key, SystemTime::now(), days).map_err(|why| invalid(&why))?;
    let tls = PeerTls::from_pem(certificate.as_bytes(), key.as_bytes(), authority.certificate().as_bytes())
        .and_then(|tls| tls.check(&node.host.peer()).map(|()| tls))
        .map_err(|error| invalid(&error))?;
    let nodes = inventory.nodes.iter().map(Node::addresses).collect();
    ClusterConfig::new(inventory.cluster.clone(), nodes, Security::Tls(tls))
        .check()
        .map_err(Failure::usage)?;
    if is_shortened {
        say(format_args!("warning: node {}'s certificate expires early, together with the CA", node.id));
    }
    Ok(File::public(NODE_CERT, certificate))
}

fn inventory_file(inventory: &Inventory) -> File {
    File::public(INVENTORY, inventory.to_string())
}

fn client_directory(inventory: &Inventory, authority: &Authority, secrets: &[File]) -> (String, Vec<File>) {
    let secrets = secrets.iter().filter(|file| [CLIENT_SECRET, ADMIN_TOKEN].contains(&file.name)).cloned();
    let files =
        secrets.chain([File::public(CA_CERT, authority.certificate())]).chain(client_files(inventory));
    (CLIENT_DIR.to_owned(), files.collect())
}

/// Returns the client files that list the nodes.
fn client_files(inventory: &Inventory) -> [File; 3] {
    [
        File::public(layout::ENV, layout::environment(inventory)),
        File::public(layout::PLAIN_ENV, layout::plain_environment(inventory)),
        File::public(layout::CLIENT_CONFIG, layout::client(inventory)),
    ]
}

/// Makes the directory `client` list the inventory's nodes, and returns the instruction for the operator.
fn update_client(client: &Path, inventory: &Inventory) -> Result<String, Failure> {
    client_files(inventory).iter().try_for_each(|file| files::replace(client, file))?;
    Ok(format!("Give clients the updated {}.\n", quoted(client)))
}

fn warn(inventory: &Inventory, days: u16) {
    for warning in warnings::warnings(inventory, days) {
        say(format_args!("warning: {warning}"));
    }
}

fn start_instructions(root: &Path, inventory: &Inventory) -> String {
    let commands = inventory.nodes.iter().map(|node| format!("  {}\n", serve_command(root, node)));
    format!(
        "Copy each node's directory to its host, and start the node there:\n{}",
        commands.collect::<String>()
    )
}

fn serve_command(root: &Path, node: &Node) -> String {
    let config = quoted(&root.join(node.directory()).join(layout::SERVE));
    format!("ticketing serve --config {config}   # on {}", node.host.name)
}

/// Formats a path as one word of a shell command.
fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    match text.chars().all(|letter| letter.is_alphanumeric() || "/._-+".contains(letter)) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

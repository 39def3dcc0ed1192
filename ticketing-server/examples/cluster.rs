//! Runs three cluster nodes in one program, and shows that a lock outlives its leader.
//!
//! ```console
//! $ cargo run -p ticketing-server --example cluster
//! ```

use std::error::Error;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use ticketing_server::{ClusterConfig, NodeAddresses, NodeHandle, Secret, Security, Server};
use ticketing_tokio::{AcquireOptions, ClientBuilder, Released};
use tokio::net::TcpSocket;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // Nodes must know each other's addresses before they start.
    let mut ports = Ports::default();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(NodeAddresses { id, peer: ports.reserve()?, client: ports.reserve()?, client_t2: None });
    }
    // Read a real cluster's secret from a file, or use `Builder::cluster_file`.
    let security = Security::Secret(Secret::new(*b"only for this example"));
    let cluster = ClusterConfig::new("example".to_owned(), nodes, security);

    let directory = tempfile::tempdir()?;
    let mut servers = Vec::new();
    for id in 1..=3 {
        let state = directory.path().join(id.to_string());
        servers.push(Server::builder().cluster(cluster.clone(), id).state_dir(state).start()?);
    }
    for server in &servers {
        server.ready().await?;
    }

    let client =
        ClientBuilder::new().addresses(servers.iter().map(|server| server.addr().to_string())).build()?;
    let ticket = client.acquire("report", AcquireOptions::new(Duration::from_secs(10))).await?;
    println!("acquired the lock with fencing token {}", ticket.token());

    let leader = servers.iter().find(|server| is_leader(server)).ok_or("the leader is changing")?;
    leader.shut_down().await?;
    assert_eq!(ticket.release().await?, Released::Released);
    println!("released it through the next leader");
    Ok(())
}

fn is_leader(server: &Server) -> bool {
    server.node().and_then(NodeHandle::status).is_some_and(|status| status.leader == Some(status.id))
}

/// Free ports that stay reserved. A server can bind them, because these sockets never listen.
#[derive(Default)]
struct Ports(Vec<TcpSocket>);

impl Ports {
    fn reserve(&mut self) -> io::Result<String> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = socket.local_addr()?.to_string();
        // Other systems do not let the server share the port.
        if cfg!(target_os = "linux") {
            self.0.push(socket);
        }
        Ok(address)
    }
}

#[test]
fn lock_outlives_its_leader() -> Result<(), Box<dyn Error>> {
    main()
}

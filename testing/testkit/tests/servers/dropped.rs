//! Dropping the future of a tokio server.

use std::net::TcpStream;

use ticketing_testkit::port::retry_until_free;
use ticketing_testkit::server::config;
use ticketing_tokio::Server;
use tokio::io::AsyncReadExt as _;

#[test]
fn a_dropped_server_closes_its_sockets() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let address = runtime.block_on(async {
        let server = Server::bind("127.0.0.1:0", config()).await.unwrap();
        let address = server.local_addrs()[0];
        let serving = tokio::spawn(server.serve());
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        stream.read_exact(&mut [0; 51]).await.unwrap();
        serving.abort();
        assert!(serving.await.unwrap_err().is_cancelled());
        let mut rest = Vec::new();
        // The connection's task is gone, so this ends with EOF or a reset.
        let _ = stream.read_to_end(&mut rest).await;
        address
    });
    retry_until_free(|| TcpStream::connect(address).err());
}

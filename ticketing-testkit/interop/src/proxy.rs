//! A TCP proxy for cutting a client's connections.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinHandle};

/// Forwards traffic in both directions.
pub struct Proxy {
    pub address: SocketAddr,
    passing: Arc<Mutex<Vec<AbortHandle>>>,
    accepting: JoinHandle<io::Result<()>>,
}

impl Proxy {
    pub async fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound socket");
        let passing = Arc::<Mutex<Vec<AbortHandle>>>::default();
        let all = Arc::clone(&passing);
        let accepting = tokio::spawn(async move {
            loop {
                let (mut client, _) = listener.accept().await?;
                let pass = tokio::spawn(async move {
                    let mut server = TcpStream::connect(server).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
                all.lock().expect("not poisoned").push(pass.abort_handle());
            }
        });
        Self { address, passing, accepting }
    }

    /// Closes all current connections. New ones are still accepted.
    pub fn cut(&self) {
        self.passing.lock().expect("not poisoned").drain(..).for_each(|pass| pass.abort());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

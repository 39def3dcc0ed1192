//! Compares the tokio server's throughput with that of an echo server on tokio.
//!
//! ```console
//! $ cargo bench -p ticketing-testkit --bench tokio_throughput -- [ROUNDS [SECONDS]] [CxW...]
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::Sender;

use ticketing_proto::wire::Decoder;
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_testkit::bench::throughput;
use ticketing_tokio::{Server, ServerConfig, fresh_tokens};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

fn main() {
    throughput::compare(
        |ready| runtime()?.block_on(serve(ready)),
        |ready| runtime()?.block_on(answer(ready)),
    );
}

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

async fn serve(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let config = ServerConfig::new(Secret::default(), fresh_tokens()?);
    let server = Server::bind("127.0.0.1:0", config).await?;
    let _ = ready.send(server.local_addrs()[0]);
    server.serve().await
}

/// Runs the echo baseline.
async fn answer(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let _ = ready.send(listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(answer_one(stream));
    }
}

async fn answer_one(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.write_all(&throughput::challenge()).await?;
    let mut response = [0; auth::TEXT_LEN + 1];
    stream.read_exact(&mut response).await?;

    let (mut space, mut decoder) = ([0; 4096], Decoder::new());
    let (mut last_token, mut output) = (0, Vec::new());
    loop {
        let len = stream.read(&mut space).await?;
        if len == 0 {
            return Ok(());
        }
        throughput::answer(&mut decoder, &space[..len], &mut last_token, &mut output)?;
        stream.write_all(&output).await?;
        output.clear();
    }
}

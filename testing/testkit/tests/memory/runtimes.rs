//! Measures each runtime's own memory overhead for a task with a connection.

use std::io::Read as _;
use std::net::TcpListener;
use std::pin::pin;
use std::thread;

use async_io::{Async, block_on};
use futures_io::AsyncWrite as _;
use ticketing_async_std::runtime::AsyncIo;
use ticketing_host::runtime::Runtime as _;
use ticketing_testkit::adapter::Adapter;

use super::cost;

pub(crate) fn own(adapter: Adapter) -> usize {
    match adapter {
        Adapter::Tokio => tokios_own(),
        Adapter::AsyncStd => async_stds_own(),
        // There is no runtime.
        Adapter::Mio => 0,
    }
}

fn tokios_own() -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let serving = thread::spawn(move || {
        runtime.block_on(async {
            let accepting = tokio::spawn(async move {
                loop {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    tokio::spawn(async move {
                        tokio::io::AsyncWriteExt::write_all(&mut stream, b"x").await.unwrap();
                        // Readiness may be spurious.
                        while stream.readable().await.is_ok() && stream.try_read(&mut [0]).is_err() {}
                    });
                }
            });
            let _ = stopped.await;
            accepting.abort();
        });
    });
    let own = cost(address, |client| client.read_exact(&mut [0]).unwrap());
    drop(stop);
    serving.join().unwrap();
    own
}

fn async_stds_own() -> usize {
    let listener = Async::<TcpListener>::bind(([127, 0, 0, 1], 0)).unwrap();
    let address = listener.get_ref().local_addr().unwrap();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();

    thread::scope(|scope| {
        scope.spawn(move || {
            block_on(async {
                while stopped.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    AsyncIo::spawn(async move {
                        std::future::poll_fn(|cx| pin!(&mut stream).poll_write(cx, b"x")).await.unwrap();
                        stream.readable().await.unwrap();
                    });
                }
            });
        });
        let own = cost(address, |client| client.read_exact(&mut [0]).unwrap());
        drop(stop);
        // The accept loop checks for the stop signal only after a connection.
        std::net::TcpStream::connect(address).unwrap();
        own
    })
}

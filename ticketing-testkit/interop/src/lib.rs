//! The clients that others have published, as they are, against the servers of Ticketing: what its tests have in common.

mod proxy;
mod server;

use std::time::Duration;

pub use proxy::Proxy;
pub use server::{Kind, Server, Terms, spawn};

/// What clients must know.
pub const SECRET: &str = "the secret of these tests";
/// What has to come comes within this time, however busy the machine is.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Makes a test of each of these functions for each server, which is their argument.
#[macro_export]
macro_rules! on_each_server {
    ($($case:ident),+ $(,)?) => {
        $crate::on_each_server!(@ on_ticketing, TICKETING, $($case),+);
        $crate::on_each_server!(@ on_ticketing_mio, TICKETING_MIO, $($case),+);
        $crate::on_each_server!(@ on_tokio, TOKIO, $($case),+);
        $crate::on_each_server!(@ on_async_std, ASYNC_STD, $($case),+);
    };
    (@ $module:ident, $kind:ident, $($case:ident),+) => {
        mod $module {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $case() {
                    super::$case($crate::Kind::$kind).await;
                }
            )+
        }
    };
}

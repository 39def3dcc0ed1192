//! Shared helpers for testing the published third-party clients against Ticketing's servers.

mod server;

use std::time::Duration;

pub use server::{Kind, Server, Terms};

/// The secret that clients authenticate with.
pub const SECRET: &str = "the secret of these tests";
/// The timeout for expected events, generous enough for a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Generates one test per server kind for each listed function, which takes the kind as its argument.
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

//! The runtime adapters under test, and a macro that runs a test on each.

use std::pin::pin;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use tokio::runtime::{Builder, Handle, Runtime};

/// A crate that provides a server and a client for one runtime.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Adapter {
    Tokio,
    Mio,
    /// Uses smol instead if the `smol` feature is enabled.
    AsyncStd,
}

impl Adapter {
    pub const ALL: [Self; 3] = [Self::Tokio, Self::Mio, Self::AsyncStd];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Tokio => "tokio",
            Self::Mio => "mio",
            Self::AsyncStd => "async-std",
        }
    }
}

impl FromStr for Adapter {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let named = Self::ALL.into_iter().find(|adapter| adapter.name() == name);
        named.ok_or_else(|| format!("unknown adapter {name}; expected tokio, mio or async-std"))
    }
}

/// Generates one test per adapter for each listed function, which takes the adapter as its argument. With a
/// leading `async`, each function runs on its own single-threaded tokio runtime.
#[macro_export]
macro_rules! on_each_adapter {
    ($($(#[$attribute:meta])* $case:ident),+ $(,)?) => {
        $crate::on_each_adapter!(@ on_tokio, Tokio, $($(#[$attribute])* $case),+);
        $crate::on_each_adapter!(@ on_mio, Mio, $($(#[$attribute])* $case),+);
        $crate::on_each_adapter!(@ on_async_std, AsyncStd, $($(#[$attribute])* $case),+);
    };
    (async $($(#[$attribute:meta])* $case:ident),+ $(,)?) => {
        $crate::on_each_adapter!(@ async on_tokio, Tokio, $($(#[$attribute])* $case),+);
        $crate::on_each_adapter!(@ async on_mio, Mio, $($(#[$attribute])* $case),+);
        $crate::on_each_adapter!(@ async on_async_std, AsyncStd, $($(#[$attribute])* $case),+);
    };
    (@ $module:ident, $adapter:ident, $($(#[$attribute:meta])* $case:ident),+) => {
        mod $module {
            $(
                $(#[$attribute])*
                #[test]
                fn $case() {
                    super::$case($crate::adapter::Adapter::$adapter);
                }
            )+
        }
    };
    (@ async $module:ident, $adapter:ident, $($(#[$attribute:meta])* $case:ident),+) => {
        mod $module {
            $(
                $(#[$attribute])*
                #[test]
                fn $case() {
                    let case = super::$case($crate::adapter::Adapter::$adapter);
                    $crate::adapter::single_threaded().block_on(case);
                }
            )+
        }
    };
}

pub fn single_threaded() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Runs `act` in the current tokio runtime's context, or in that of a shared runtime if there is none.
pub(crate) fn in_tokio_context<T>(act: impl FnOnce() -> T) -> T {
    static SHARED: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_multi_thread().enable_all().build().expect("a runtime"));
    let _guard = Handle::try_current().is_err().then(|| SHARED.enter());
    act()
}

/// Drives a future on this thread, without a runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park();
    }
}

//! Task spawning, the only operation that differs between async-std and smol.

// Cargo cannot drop a dependency when another feature is enabled.
#[cfg(all(feature = "async-std", feature = "smol"))]
use async_std as _;

#[cfg(feature = "smol")]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    smol::spawn(task).detach();
}

#[cfg(all(feature = "async-std", not(feature = "smol")))]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    async_std::task::spawn(task);
}

#[cfg(not(any(feature = "async-std", feature = "smol")))]
compile_error!("enable the `async-std` or `smol` feature to select an executor");

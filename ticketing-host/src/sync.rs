//! Synchronization primitives shared between tasks. Under `--cfg loom`, they are loom's versions, so that the
//! `models` modules can explore thread interleavings.

#[cfg(not(loom))]
pub(crate) use std::sync::{Mutex, MutexGuard, atomic::AtomicBool};

#[cfg(loom)]
pub(crate) use self::loom_mutex::Mutex;
#[cfg(loom)]
pub(crate) use loom::sync::{MutexGuard, atomic::AtomicBool};

#[cfg(loom)]
mod loom_mutex {
    use std::sync::LockResult;

    use loom::sync::MutexGuard;

    /// Loom's mutex with an `is_poisoned` method. It is never poisoned, because a panic fails the model.
    #[derive(Default, Debug)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
            self.0.lock()
        }

        pub(crate) fn is_poisoned(&self) -> bool {
            false
        }
    }
}

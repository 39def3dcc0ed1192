//! Redis locks on one multiplexed connection: `SET NX PX`, and a compare-and-delete script.

use redis::aio::MultiplexedConnection;
use redis::{Client, Script};

use crate::{Locker, Result};

const LEASE_MILLIS: u32 = 30_000;
const UNLOCK: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

#[derive(Clone)]
pub(crate) struct Session {
    connection: MultiplexedConnection,
    unlock: Script,
}

/// Opens `count` sessions on one connection, with the crate's default settings.
pub(crate) async fn sessions(address: &str, count: usize) -> Result<Vec<Session>> {
    let client = Client::open(format!("redis://{address}"))?;
    let connection = client.get_multiplexed_async_connection().await?;
    Ok(vec![Session { connection, unlock: Script::new(UNLOCK) }; count])
}

impl Locker for Session {
    /// The random value that identifies the holder.
    type Guard = [u8; 16];

    async fn lock(&mut self, key: &str) -> Result<Self::Guard> {
        let holder = fastrand::u128(..).to_be_bytes();
        let mut command = redis::cmd("SET");
        command.arg(key).arg(&holder).arg("NX").arg("PX").arg(LEASE_MILLIS);
        let is_granted: bool = command.query_async(&mut self.connection).await?;
        if is_granted { Ok(holder) } else { Err("Redis has no queue, so tasks cannot share keys".into()) }
    }

    async fn unlock(&mut self, key: &str, holder: Self::Guard) -> Result<()> {
        let is_released: bool = self.unlock.key(key).arg(&holder).invoke_async(&mut self.connection).await?;
        is_released.ok_or_else(|| "a lock was lost".into())
    }
}

//! Scoped calls, jobs, semaphores and watches through Ticketing's tokio client, in one task.

use std::io;
use std::time::{Duration, Instant};

use ticketing_tokio::{Client, LockOptions, OnceOptions, OnceOutcome};

use crate::{Arguments, Locker, Result};

pub(crate) async fn scoped(client: Client, options: LockOptions, arguments: &Arguments) -> Result<()> {
    let keys = [random_key()];
    repeat(arguments, async |_| Ok(client.with_lock(&keys, &options, async |_| io::Result::Ok(())).await?))
        .await
}

pub(crate) async fn job(client: Client, arguments: &Arguments) -> Result<()> {
    let key = random_key();
    let options = OnceOptions::from(LockOptions::renewing());
    repeat(arguments, async |number| {
        match client.once(&key, number, &options, async |_| io::Result::Ok(())).await? {
            OnceOutcome::Ran { .. } => Ok(()),
            _ => Err("a job did not run".into()),
        }
    })
    .await
}

pub(crate) async fn watch(mut client: Client, arguments: &Arguments) -> Result<()> {
    let key = random_key();
    let mut watch = client.watch(&key);
    let mut expect = async |holders: u16| -> Result<()> {
        let state = watch.next().await.ok_or("the watch ended")??;
        if state.holder_count == holders { Ok(()) } else { Err("the watch missed a change".into()) }
    };
    repeat(arguments, async |_| {
        let ticket = client.lock(&key).await?;
        expect(1).await?;
        client.unlock(&key, ticket).await?;
        expect(0).await
    })
    .await
}

fn random_key() -> String {
    format!("{:016x}", fastrand::u64(..))
}

/// Calls `operation` with the numbers from 1 for the duration of the load, and prints the rate.
async fn repeat(arguments: &Arguments, mut operation: impl AsyncFnMut(u64) -> Result<()>) -> Result<()> {
    if arguments.tasks.get() != 1 {
        return Err("this load has one task".into());
    }
    let duration = Duration::try_from_secs_f64(arguments.seconds)?;
    let start = Instant::now();
    let mut count = 0;
    while start.elapsed() < duration {
        count += 1;
        operation(count).await?;
    }
    println!("{}", serde_json::json!({ "rate": count as f64 / start.elapsed().as_secs_f64() }));
    Ok(())
}

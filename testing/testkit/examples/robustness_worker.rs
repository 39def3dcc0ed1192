//! The Rust client's worker for `.ci/robustness`. `tests/robustness/clients.py` describes its input and output.

use std::future::pending;
use std::io::{self, Write as _};
use std::mem::DropGuard;
use std::path::Path;
use std::time::Duration;
use std::{env, thread};

use rustix::time::{ClockId, clock_gettime};
use ticketing_tokio::tls::client_with_authorities;
use ticketing_tokio::{
    AcquireError, CallError, Client, ClientBuilder, Holder, LockError, LockOptions, OnceError, OnceOptions,
    OnceOutcome, Ticket,
};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};

const STEP: Duration = Duration::from_millis(50);
const HEARTBEAT: Duration = Duration::from_millis(20);
const MIN_PAUSE_NANOS: u64 = 80_000_000;

struct Plan {
    id: String,
    kind: String,
    keys: Vec<String>,
    options: LockOptions,
    work: Duration,
    cancel_after: Duration,
    number: u64,
    fails: bool,
}

fn parse(line: &str) -> Plan {
    let [id, kind, keys, limit, wait, lease, work, cancel, number, style] =
        line.split(' ').collect::<Vec<_>>().try_into().expect("ten fields");
    let millis = |text: &str| Duration::from_millis(text.parse().expect("milliseconds"));
    let options = LockOptions::new(Duration::ZERO).wait(millis(wait)).lease(millis(lease)).label(id);
    Plan {
        id: id.to_owned(),
        kind: kind.to_owned(),
        keys: keys.split(',').map(str::to_owned).collect(),
        options: options.limit(limit.parse().expect("a limit")),
        work: millis(work),
        cancel_after: millis(cancel),
        number: number.parse().expect("a number"),
        fails: style == "fails",
    }
}

fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn emit(id: &str, text: &str) {
    let line = format!("{} {id} {text}\n", now());
    io::stdout().write_all(line.as_bytes()).expect("the run reads the output");
}

fn record_pauses() {
    let mut last = now();
    loop {
        thread::sleep(HEARTBEAT);
        let time = now();
        if time - last > MIN_PAUSE_NANOS {
            emit(&env::var("WORKER").expect("the worker's number"), &format!("paused {last}"));
        }
        last = time;
    }
}

async fn work(plan: &Plan, ticket: &Ticket) -> Result<(), &'static str> {
    emit(&plan.id, &format!("work {} {}", ticket.token(), ticket.slot()));
    // The client stops the work by dropping it.
    let mut outcome = DropGuard::new("stopped", |outcome| emit(&plan.id, &format!("done {outcome}")));
    let end = Instant::now() + plan.work;
    loop {
        emit(&plan.id, "write");
        sleep(STEP.min(end.saturating_duration_since(Instant::now()))).await;
        if Instant::now() >= end {
            break;
        }
    }
    *outcome = if plan.fails { "failed" } else { "succeeded" };
    if plan.fails { Err("the work failed") } else { Ok(()) }
}

fn lock_failure(error: LockError<&str>) -> String {
    match error {
        LockError::Work(_) => "failed".to_owned(),
        LockError::Lost { .. } => "lost".to_owned(),
        LockError::Acquire(
            AcquireError::Timeout { .. } | AcquireError::Busy | AcquireError::StorageFailed,
        ) => "refused".to_owned(),
        LockError::Acquire(AcquireError::InsufficientLease { .. }) => "late".to_owned(),
        LockError::Acquire(AcquireError::Auth) => "unauthorized".to_owned(),
        LockError::Acquire(AcquireError::Indeterminate) => "indeterminate".to_owned(),
        other => format!("error {other:?}"),
    }
}

async fn job(client: &Client, plan: &Plan) -> String {
    let mut options = OnceOptions::from(plan.options.clone());
    if plan.kind == "once" {
        options = options.at_most_once();
    }
    match client.once(&plan.keys[0], plan.number, &options, async |ticket| work(plan, ticket).await).await {
        Ok(OnceOutcome::Ran { .. }) => "ok".to_owned(),
        Ok(OnceOutcome::AlreadyDone { .. }) => "already_done".to_owned(),
        Ok(OnceOutcome::RunningElsewhere { .. }) => "refused".to_owned(),
        Err(OnceError::Lock(error)) => lock_failure(error),
        Err(OnceError::Unrecorded { .. }) => "unrecorded".to_owned(),
        Err(OnceError::NotRun { .. }) => "not_run".to_owned(),
        Err(OnceError::Checkpoint(error)) if !matches!(error, CallError::Unsupported) => "refused".to_owned(),
        other => format!("error {other:?}"),
    }
}

async fn watch(client: &Client, plan: &Plan) -> String {
    let mut states = client.watch(&plan.keys[0]);
    while let Some(state) = states.next().await {
        let state = match state {
            Ok(state) => state,
            Err(error) => return format!("error {error:?}"),
        };
        let holder =
            |it: &Holder| format!(" {}:{}:{}:{}", it.token, it.slot, it.limit.get(), it.label.as_str());
        emit(&plan.id, &format!("state{}", state.holders.iter().map(holder).collect::<String>()));
    }
    pending().await
}

async fn run(client: Client, plan: Plan) {
    let call = async {
        match plan.kind.as_str() {
            "watch" => watch(&client, &plan).await,
            "lock" => {
                let result =
                    client.with_lock(&plan.keys, &plan.options, async |ticket| work(&plan, ticket).await);
                result.await.map_or_else(lock_failure, |()| "ok".to_owned())
            }
            _ => job(&client, &plan).await,
        }
    };
    let result = match plan.cancel_after {
        Duration::ZERO => call.await,
        delay => timeout(delay, call).await.unwrap_or_else(|_| "cancelled".to_owned()),
    };
    emit(&plan.id, &format!("ended {result}"));
}

fn main() {
    thread::spawn(record_pauses);
    let variable = |name| env::var(name).expect(name);
    let runtime = Runtime::new().expect("a runtime");
    let _context = runtime.enter();
    let tls = client_with_authorities(Path::new(&variable("TICKETING_TLS_CA"))).expect("a CA");
    let builder = ClientBuilder::new().address(variable("TICKETING_SERVERS")).tls(tls);
    let builder = builder.secret_file(variable("TICKETING_SECRET_FILE")).expect("a secret");
    let client = builder.build().expect("a valid configuration");
    for line in io::stdin().lines() {
        runtime.spawn(run(client.clone(), parse(&line.expect("a plan"))));
    }
}

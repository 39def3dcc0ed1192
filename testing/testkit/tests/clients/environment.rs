//! Explicit settings on a builder from the environment. Each test runs itself again with the variables set.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io, thread};

use tempfile::NamedTempFile;
use ticketing_proto::client::{AcquireError, AcquireOptions};
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::ClientBuilder;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    async
    explicit_addresses_replace_those_of_the_environment,
    an_explicit_secret_replaces_the_file_of_the_environment,
    a_sign_of_another_server_forbids_only_the_default,
}

pub(crate) const IS_CHILD: &str = "IS_ENVIRONMENT_TEST";

fn from_env(adapter: Adapter) -> ClientBuilder {
    match adapter {
        Adapter::Tokio => ClientBuilder::Tokio(ticketing_tokio::ClientBuilder::from_env().unwrap()),
        Adapter::Mio => ClientBuilder::Mio(ticketing_mio::ClientBuilder::from_env().unwrap()),
        Adapter::AsyncStd => ClientBuilder::AsyncStd(ticketing_async_std::ClientBuilder::from_env().unwrap()),
    }
}

/// Starts a server whose secret is `right`.
fn serve(adapter: Adapter) -> Running {
    let credential = Credential::new("team", Secret::new(*b"right"), ["k"]).unwrap();
    let credentials = Credentials::new(vec![credential]).unwrap();
    thread::spawn(move || Running::with(adapter, config().with_credentials(credentials))).join().unwrap()
}

/// Runs the current test in a process whose variables name a server and its secret. Returns its stderr.
fn run_in_child(adapter: Adapter) -> String {
    let server = serve(adapter);
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "right").unwrap();
    let address = server.address().to_string();
    run_with(&[("TICKETING_SERVERS", address.as_ref()), ("TICKETING_SECRET_FILE", file.path().as_ref())])
}

/// Runs the current test in a process that has only `variables`. Returns its stderr.
pub(crate) fn run_with(variables: &[(&str, &OsStr)]) -> String {
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", thread::current().name().unwrap()])
        .env_clear()
        .env(IS_CHILD, "1")
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

async fn try_lock(builder: ClientBuilder) -> Result<(), AcquireError> {
    let client = builder.build().unwrap();
    let ticket = soon(client.acquire("k", AcquireOptions::new(Duration::ZERO))).await?;
    soon(ticket.release()).await.unwrap();
    Ok(())
}

async fn explicit_addresses_replace_those_of_the_environment(adapter: Adapter) {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_in_child(adapter);
        assert_eq!(log.matches("in place of TICKETING_SERVERS").count(), 1, "{log}");
        return;
    }
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let holder = from_env(adapter).build().unwrap();
    let _held = soon(holder.acquire("k", AcquireOptions::new(Duration::ZERO))).await.unwrap();
    let same = from_env(adapter).address(env::var("TICKETING_SERVERS").unwrap());
    assert!(try_lock(same).await.unwrap_err().is_timeout());
    let other = serve(adapter);
    assert_eq!(try_lock(from_env(adapter).address(other.address().to_string())).await, Ok(()));
}

async fn an_explicit_secret_replaces_the_file_of_the_environment(adapter: Adapter) {
    if env::var_os(IS_CHILD).is_none() {
        run_in_child(adapter);
        return;
    }
    let wrong = || Secret::new(*b"wrong");
    assert_eq!(try_lock(from_env(adapter).secret(wrong())).await, Err(AcquireError::Auth));

    let path = env::var("TICKETING_SECRET_FILE").unwrap();
    let with_own_file = from_env(adapter).secret_file(path.as_ref()).unwrap().secret(wrong());
    assert_eq!(try_lock(with_own_file).await, Ok(()));

    fs::write(&path, "wrong").unwrap();
    let before_rotation = from_env(adapter);
    fs::write(&path, "right").unwrap();
    assert_eq!(try_lock(before_rotation).await, Ok(()));
}

async fn a_sign_of_another_server_forbids_only_the_default(adapter: Adapter) {
    if env::var_os(IS_CHILD).is_none() {
        run_with(&[("TICKETING_URL", "http://127.0.0.1:1".as_ref())]);
        return;
    }
    let error = from_env(adapter).build().map(drop).unwrap_err().to_string();
    assert!(error.contains("TICKETING_URL is set; set TICKETING_SERVERS"), "{error}");
    let server = serve(adapter);
    let explicit = from_env(adapter).address(server.address().to_string());
    assert_eq!(try_lock(explicit.secret(Secret::new(*b"right"))).await, Ok(()));
}

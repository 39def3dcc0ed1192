//! `ticketing serve`.

mod http;
mod node;
mod reload;
mod tunnels;

use std::cell::Cell;
use std::env;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;

use nix::sys::signal::Signal;
use ticketing_program::{
    HTTP_OPTIONS, HttpSettings, KnownVariables, LogHandle, Look, Manager, ServerOption, Settings, print_line,
    ready_line, resolve, resolve_http,
};
use ticketing_tokio::{Server, ServerHandle};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{self, SignalKind, signal};
use tracing::info;

use self::http::LocalBackend;
use self::node::NodeSetup;
use self::reload::Hooks;

use crate::arguments::ServeArgs;
use crate::config;
use crate::exit::{self, Failure};
use crate::reload::ReloadListener;

/// Serves until shutdown and returns the exit code. `variables` lists the environment variables that clap
/// reads.
pub(crate) fn serve(args: &ServeArgs, variables: Vec<String>) -> Result<u8, Failure> {
    let file = args.config.as_deref().map(config::read).transpose()?.unwrap_or_default();
    let (member, file) = (file.node.overridden_by(args)?, file.options);
    let mut settings = resolve(&args.options.0, |name| env::var_os(name), &file)?;
    let mut http = resolve_http(&args.options.0, |name| env::var_os(name), &file)?;
    let known = KnownVariables::of_server(HTTP_OPTIONS.iter().map(ServerOption::variable).chain(variables));
    settings.loaded.warnings.extend(known.warnings(env::vars_os()));
    http::check(&http, &settings, member.is_some())?;
    let setup = member
        .map(|member| NodeSetup::read(&member.cluster, &member.node, member.listen_peers, &mut settings))
        .transpose()?;
    let http_descriptors = http::descriptors(&mut http, &mut settings, setup.is_some());
    settings.reserve_descriptors(http_descriptors + setup.as_ref().map_or(0, NodeSetup::descriptors))?;
    if settings.is_check {
        // The state directory has its own check, and may not exist until the server starts.
        let socket =
            args.reload_socket.as_deref().filter(|path| path.parent() != settings.state_dir.as_deref());
        socket.map(ReloadListener::check).transpose()?;
        settings.check_and_report("ticketing", |settings| match setup {
            Some(setup) => setup.check(settings, &http),
            None => settings.check_files(),
        })?;
        return Ok(0);
    }
    let log = settings.start_log()?;
    let runtime = build_runtime(&mut Builder::new_multi_thread())?;
    // A node gets its own single-threaded runtime. Replicating an entry takes many small sequential steps,
    // which then need no cross-CPU wakeups, and a burst of client handshakes cannot delay the leader's
    // heartbeats.
    let setup = setup.map(|setup| Ok((setup, build_runtime(Builder::new_multi_thread().worker_threads(1))?)));
    let setup = setup.transpose()?;
    let code = runtime.block_on(async {
        // Handle SIGXFSZ, so that exceeding the file size limit fails the write instead of killing the
        // process.
        let beyond_limit = signal(SignalKind::from_raw(Signal::SIGXFSZ as i32));
        beyond_limit
            .map(drop)
            .map_err(|error| Failure::internal(format_args!("failed to install signal handlers: {error}")))?;
        let hooks = Hooks::new(args.reload_socket.clone());
        match setup {
            None => serve_standalone(&settings, &http, &log, hooks).await,
            Some((setup, runtime)) => {
                let code = node::serve(&settings, &http, &log, hooks, setup, runtime.handle()).await;
                runtime.shutdown_background();
                code
            }
        }
    });
    // Tasks remain only after a second signal, which asks for an immediate exit.
    runtime.shutdown_background();
    log.flush();
    code
}

fn build_runtime(runtime: &mut Builder) -> Result<Runtime, Failure> {
    let runtime = runtime.enable_all().build();
    runtime.map_err(|error| Failure::internal(format_args!("failed to start the async runtime: {error}")))
}

async fn serve_standalone(
    settings: &Settings,
    http: &HttpSettings,
    log: &LogHandle,
    mut hooks: Hooks,
) -> Result<u8, Failure> {
    let (config, life) = settings.server_config()?;
    let (has_started, drained) = (Cell::new(false), Cell::new(None));
    let served = async {
        let server = Server::bind(settings.listen.as_slice(), config).await;
        let server = server.map_err(|error| Failure::new(exit::SYSTEM, error))?;
        let handle = server.handle();
        let ready = ready_line("ticketing", server.local_addrs(), server.other_addrs());
        http::start(http, settings, LocalBackend::standalone(handle.clone()), &mut hooks)?;
        let serving = async {
            has_started.set(true);
            server.serve().await.inspect(|()| drained.set(Some(handle.clone())))
        };
        serve_until_shutdown(settings, log, &handle, hooks, &ready, serving, async || ()).await
    };
    let served = served.await;
    if let Some(handle) = drained.take() {
        life.finish(|| handle.left())?;
    } else if !has_started.get() {
        life.not_begun();
    }
    served
}

/// Serves until the server stops or a signal arrives. After a signal, awaits `before` and then shuts the
/// server down.
async fn serve_until_shutdown(
    settings: &Settings,
    log: &LogHandle,
    handle: &ServerHandle,
    mut hooks: Hooks,
    ready: &str,
    serving: impl Future<Output = io::Result<()>>,
    before: impl AsyncFnOnce(),
) -> Result<u8, Failure> {
    let signals = |error| Failure::internal(format_args!("failed to install signal handlers: {error}"));
    let mut term = signal(SignalKind::terminate()).map_err(signals)?;
    let mut int = signal(SignalKind::interrupt()).map_err(signals)?;
    let hangup = signal(SignalKind::hangup()).map_err(signals)?;
    let more = signal(SignalKind::user_defined1()).map_err(signals)?;
    let as_before = signal(SignalKind::user_defined2()).map_err(signals)?;
    tokio::spawn(on_each_signal(more, log.clone(), LogHandle::log_more));
    tokio::spawn(on_each_signal(as_before, log.clone(), LogHandle::log_as_before));
    let mut next_signal = async || {
        tokio::select! {
            _ = term.recv() => Signal::SIGTERM,
            _ = int.recv() => Signal::SIGINT,
        }
    };
    hooks.start_admin(settings, handle)?;
    let socket = hooks.reload_socket.as_deref().map(ReloadListener::bind).transpose()?;
    let gateway = hooks.gateway.take();
    let http = gateway.as_ref().map(|gateway| format!(", {} (http)", gateway.local_addr()));
    // The first poll starts the server. A script that has read the ready line must find it running.
    let mut serving = pin!(serving);
    let first_poll = poll_fn(|context| Poll::Ready(serving.as_mut().poll(context))).await;
    print_line(format_args!("{ready}{}", http.unwrap_or_default()));

    let manager = Manager::find();
    tokio::spawn(hooks.reload_on(hangup, socket, settings.credentials.clone(), handle.clone(), manager));
    let (runtime, looked_at) = (Handle::current(), handle.clone());
    let notified = manager.ready(move || sample(&runtime, &looked_at));
    let mut serving = pin!(async {
        match first_poll {
            Poll::Ready(ended) => ended,
            Poll::Pending => serving.await,
        }
    });
    // Clients may hold locks already, so a failure to notify also shuts the server down gracefully.
    let stop_requested = async {
        if notified.is_ok() {
            let signal = next_signal().await;
            info!(%signal, "shutdown requested; a second signal exits immediately");
        }
    };
    let ended = tokio::select! {
        ended = &mut serving => ended,
        () = stop_requested => {
            manager.stopping();
            let ending = async {
                if let Some(gateway) = gateway {
                    gateway.shut_down().await;
                }
                before().await;
                handle.shut_down();
            };
            tokio::select! {
                ended = async { tokio::join!(ending, &mut serving).1 } => ended,
                signal = next_signal() => return Ok(exit::by_signal(signal as i32)),
            }
        }
    };
    notified.and(ended.map(|()| 0).map_err(Failure::internal))
}

/// Samples the server for the service manager's watchdog. The sample is taken on the server's runtime, so it
/// blocks if that runtime is stalled.
fn sample(runtime: &Handle, server: &ServerHandle) -> Option<Look> {
    let (show, shown) = std::sync::mpsc::channel();
    let server = server.clone();
    runtime.spawn(async move {
        let (readiness, usage, connections) = (server.readiness(), server.usage(), server.connections());
        // The receiver is gone only if the process is exiting.
        let _ = show.send(Look { readiness, usage, connections });
    });
    shown.recv().ok()
}

/// Applies `change` to the log each time `signal` arrives.
async fn on_each_signal(mut signal: unix::Signal, log: LogHandle, change: fn(&LogHandle)) {
    while signal.recv().await.is_some() {
        change(&log);
    }
}

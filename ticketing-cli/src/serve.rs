//! `ticketing serve`: connects a server to the process's flags, signals, log and service manager.

mod reload;

use std::sync::Arc;
use std::{env, mem};

use nix::sys::signal::Signal;
use ticketing_program::{
    HTTP_OPTIONS, KnownVariables, LogHandle, Manager, ServerOption, inherit_owner, print_failure,
    print_ready, ready_line, resolve, resolve_http,
};
use ticketing_server::internal::{self, Config};
use tokio::runtime::Builder;
use tokio::signal::unix::{self, SignalKind};
use tracing::info;

use crate::exit::{self, Failure};
use crate::options::config_file;
use crate::options::flags::ServeArgs;
use crate::reload::ReloadListener;

/// Serves until shutdown and returns the exit code. `variables` lists the environment variables that clap
/// reads.
pub(crate) fn serve(args: &ServeArgs, variables: Vec<String>) -> u8 {
    try_serve(args, variables).unwrap_or_else(|failure| print_failure("ticketing", &failure))
}

fn try_serve(args: &ServeArgs, variables: Vec<String>) -> Result<u8, Failure> {
    let mut config = configure(args)?;
    let known = KnownVariables::of_server(HTTP_OPTIONS.iter().map(ServerOption::variable).chain(variables));
    config.settings.loaded.warnings.extend(known.warnings(env::vars_os()));
    config.fit_to_memory();
    config.reserve_descriptors()?;
    let settings = &config.settings;
    if settings.is_check {
        // The state directory has its own check, and may not exist until the server starts.
        let socket =
            args.reload_socket.as_deref().filter(|path| path.parent() != settings.state_dir.as_deref());
        socket.map(ReloadListener::check).transpose()?;
        let check = |_: &_| config.check(|warning| exit::say(format_args!("warning: {warning}")));
        settings.check_and_report("ticketing", check)?;
        return Ok(0);
    }
    let log = settings.start_log()?;
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::internal(format_args!("failed to start the async runtime: {error}")))?;
    let code = runtime.block_on(serve_until_shutdown(config, args, &log));
    // A reload may still be blocked on a file.
    runtime.shutdown_background();
    log.flush();
    code
}

/// Reads the configuration from the flags, the environment and the files.
fn configure(args: &ServeArgs) -> Result<Config, Failure> {
    let file = args.config.as_deref().map(config_file::read).transpose()?.unwrap_or_default();
    let membership = file.node.overridden_by(args)?;
    let settings = resolve(&args.options.0, |name| env::var_os(name), &file.options)?;
    let http = resolve_http(&args.options.0, |name| env::var_os(name), &file.options)?;
    let mut config = Config::new(settings, http, membership)?;
    config.settings.check_safe_defaults()?;
    config.file.clone_from(&args.config);
    Ok(config)
}

/// Starts the server, and waits until it stops by itself or after a signal.
async fn serve_until_shutdown(mut config: Config, args: &ServeArgs, log: &LogHandle) -> Result<u8, Failure> {
    // Handle SIGXFSZ, so that exceeding the file size limit fails the write instead of killing the process.
    drop(listen(Signal::SIGXFSZ)?);
    let state_dir = config.settings.state_dir.clone();
    let arguments = args.clone();
    config.read_again = Some(Box::new(move || configure(&arguments)));
    let started = internal::start(config, || {
        tokio::spawn(on_each_signal(listen(Signal::SIGUSR1)?, log.clone(), LogHandle::log_more));
        tokio::spawn(on_each_signal(listen(Signal::SIGUSR2)?, log.clone(), LogHandle::log_as_before));
        let socket = args.reload_socket.as_deref().map(ReloadListener::bind).transpose()?;
        if let Some(path) = args.reload_socket.as_deref().filter(|path| path.parent() == state_dir.as_deref())
        {
            inherit_owner(path);
        }
        Ok((listen(Signal::SIGTERM)?, listen(Signal::SIGINT)?, listen(Signal::SIGHUP)?, socket))
    });
    let (server, (mut term, mut int, hangup, socket)) = started?;
    let server = Arc::new(server);
    // Never drop the server: that would wait for it to stop, and a second signal must exit immediately.
    mem::forget(Arc::clone(&server));
    let http = server.http_addr().map_or_default(|address| format!(", {address} (http)"));
    let ready = ready_line("ticketing", server.addrs(), server.other_addrs()) + &http;

    let manager = Manager::find();
    tokio::spawn(reload::on_request(Arc::clone(&server), hangup, socket, manager));
    let sampled = Arc::clone(&server);
    let notified = manager.ready(move || internal::sample(&sampled)).and_then(|()| print_ready(ready));
    let mut next_signal = async || {
        tokio::select! {
            _ = term.recv() => Signal::SIGTERM,
            _ = int.recv() => Signal::SIGINT,
        }
    };
    // Clients may hold locks already, so a failure to notify also shuts the server down gracefully.
    let stop_requested = async {
        if notified.is_ok() {
            let signal = next_signal().await;
            info!(%signal, "shutdown requested; a second signal exits immediately");
        }
    };
    let ended = tokio::select! {
        ended = server.stopped() => ended,
        () = stop_requested => {
            manager.stopping();
            tokio::select! {
                ended = server.shut_down() => ended,
                signal = next_signal() => return Ok(exit::by_signal(signal as i32)),
            }
        }
    };
    notified.and(ended.map(|()| 0).map_err(Failure::from))
}

fn listen(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal as i32))
        .map_err(|error| Failure::internal(format_args!("failed to install signal handlers: {error}")))
}

/// Applies `change` to the log each time `signal` arrives.
async fn on_each_signal(mut signal: unix::Signal, log: LogHandle, change: fn(&LogHandle)) {
    while signal.recv().await.is_some() {
        change(&log);
    }
}

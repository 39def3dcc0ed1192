//! Server startup, signal handling and shutdown.

use std::sync::{Arc, Mutex};
use std::{env, process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGXFSZ};
use signal_hook::iterator::Signals;
use ticketing_mio::{Server, ServerConfig, ServerHandle};
#[cfg(feature = "admin")]
use ticketing_program::admin::Admin;
use ticketing_program::{
    Access, CredentialWatch, Credentials, Failure, FileHealth, KnownVariables, Life, Loaded, LogHandle, Look,
    Manager, SYSTEM, Settings, by_signal, output, print_ready, ready_line, start_thread,
};
use tracing::info;

use crate::options::{Command, help, short_help};

/// Executes `command` and returns the exit code.
pub(crate) fn execute(command: Command) -> Result<u8, Failure> {
    #[cfg(not(feature = "admin"))]
    if let Command::Serve(settings) = &command
        && settings.admin.is_some()
    {
        return Err(Failure::usage(
            "--admin: this binary was built without the admin API; rebuild with `--features admin`",
        ));
    }
    match command {
        Command::ShortHelp => output(format_args!("{}", short_help()))?,
        Command::Help => output(format_args!("{}", help()))?,
        Command::Version => output(format_args!("ticketing-mio {}\n", env!("CARGO_PKG_VERSION")))?,
        Command::Serve(mut settings) => {
            settings.loaded.warnings.extend(KnownVariables::of_server([]).warnings(env::vars_os()));
            settings.fit_to_memory(0, 1, None);
            settings.reserve_descriptors(0)?;
            if settings.is_check {
                settings.check_and_report("ticketing-mio", Settings::check_files)?;
            } else {
                let log = settings.start_log()?;
                let served = serve(&settings, &log);
                log.flush();
                served?;
            }
        }
    }
    Ok(0)
}

fn serve(settings: &Settings, log: &LogHandle) -> Result<(), Failure> {
    // Handling SIGXFSZ makes a write beyond the file size limit fail with an error instead of killing the
    // process.
    let signals = Signals::new([SIGTERM, SIGINT, SIGHUP, SIGUSR1, SIGUSR2, SIGXFSZ]);
    let signals = signals
        .map_err(|error| Failure::internal(format_args!("failed to install signal handlers: {error}")))?;
    let (config, life) = settings.server_config()?;
    let manager = Manager::find();
    let (server, start_threads) = match start(settings, log, signals, manager, config, &life) {
        Ok(started) => started,
        Err(failure) => {
            life.not_begun();
            return Err(failure);
        }
    };
    let handle = server.handle();
    let ready = ready_line("ticketing-mio", server.local_addrs(), server.other_addrs());
    let mut announced = None;
    let served = server.run_with(|| {
        // Handling a signal notifies the service manager, so signals stay queued until it has been told `READY=1`.
        let started = notify_ready(manager, handle.clone()).and_then(|()| start_threads());
        announced = Some(started.and_then(|()| print_ready(ready)).inspect_err(|_| handle.shut_down()));
    });
    let Some(announced) = announced else {
        life.not_begun();
        return served.map_err(Failure::internal);
    };
    let ended =
        served.map_err(Failure::internal).and_then(|()| life.finish(|spill| handle.spill_left(spill)));
    announced.and(ended)
}

/// Starts to notify the service manager.
fn notify_ready(manager: Manager, handle: ServerHandle) -> Result<(), Failure> {
    manager.ready(move || {
        Some(Look { readiness: handle.readiness(), usage: handle.usage(), connections: handle.connections() })
    })
}

/// Binds the server and starts the admin API. Also returns a function that starts the threads for signals
/// and credential files.
fn start(
    settings: &Settings,
    log: &LogHandle,
    signals: Signals,
    manager: Manager,
    config: ServerConfig,
    #[cfg_attr(
        not(feature = "admin"),
        expect(unused_variables, reason = "only the admin API reports faults")
    )]
    life: &Life,
) -> Result<(Server, impl FnOnce() -> Result<(), Failure> + use<>), Failure> {
    let bound = Server::bind(settings.listen.as_slice(), config);
    let server = bound.map_err(|error| Failure::new(SYSTEM, error))?;
    let handle = server.handle();
    #[cfg(feature = "admin")]
    let admin = settings.admin.map(|address| {
        Admin::start(address, &settings.loaded, settings.credentials.access(), handle.admin(), None)
    });
    #[cfg(feature = "admin")]
    let admin = admin.transpose()?;
    let files = track_files(&settings.credentials);
    #[cfg(feature = "admin")]
    if let Some(admin) = &admin {
        admin.report_files(Arc::clone(&files));
        admin.report_storage(life.storage());
    }
    let credentials = settings.credentials.clone();
    let log = log.clone();
    let reloaded = handle.clone();
    let watch = CredentialWatch::new(&credentials, Vec::new);
    // Reloads run one at a time, so an older set of files never replaces a newer one.
    let credentials = Mutex::new(credentials);
    let reload = Arc::new(move || {
        let credentials = credentials.lock().expect("not poisoned");
        let apply = |loaded: Loaded, access: Access| {
            #[cfg(feature = "admin")]
            if let Some(admin) = &admin {
                admin.reload(&loaded, &access);
            }
            reloaded.reload_credentials(loaded.tls, loaded.secret, access.named().cloned());
        };
        let mut is_reloaded = false;
        manager.reloading(|| {
            let result = files.reload(|| credentials.try_reload(apply).map_err(|failure| failure.message));
            is_reloaded = result.is_ok();
        });
        is_reloaded
    });
    let start_threads = move || {
        if let Some(mut watch) = watch {
            let reload = Arc::clone(&reload);
            start_thread("credentials", move || {
                loop {
                    thread::sleep(CredentialWatch::INTERVAL);
                    watch.poll(&*reload);
                }
            })?;
        }
        let shut_down = move || {
            manager.stopping();
            handle.shut_down();
        };
        start_thread("signals", move || handle_signals(signals, shut_down, || _ = reload(), &log))
    };
    Ok((server, start_threads))
}

/// Starts to track the credential files. This binary reads no other configuration from files.
fn track_files(credentials: &Credentials) -> Arc<FileHealth> {
    let files = credentials.files();
    let credentials = credentials.clone();
    let would_start = move || credentials.read()?.refusal.map_or(Ok(()), |why| Err(Failure::usage(why)));
    Arc::new(FileHealth::new(move || files.clone(), &[], would_start))
}

/// Handles signals. The first SIGTERM or SIGINT starts a graceful shutdown, and the second exits immediately.
fn handle_signals(mut signals: Signals, shut_down: impl Fn(), reload: impl Fn(), log: &LogHandle) {
    let mut is_stopping = false;
    for signal in signals.forever() {
        match signal {
            SIGHUP => reload(),
            SIGUSR1 => log.log_more(),
            SIGUSR2 => log.log_as_before(),
            SIGXFSZ => {}
            _ if is_stopping => {
                log.flush();
                process::exit(i32::from(by_signal(signal)));
            }
            _ => {
                is_stopping = true;
                let signal = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
                info!(signal, "shutdown requested; a second signal exits immediately");
                shut_down();
            }
        }
    }
}

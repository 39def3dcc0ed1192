//! Configures and starts the HTTP API.

mod backend;

use std::net::SocketAddr;
use std::num::NonZeroU32;

use rustix::process::{Resource, getrlimit};
use ticketing_http::{Access, Gateway};
use ticketing_program::{Failure, HttpSettings, Loaded, SYSTEM, Settings};
use tracing::{info, warn};

pub(crate) use self::backend::LocalBackend;
use crate::hooks::Hooks;

/// Descriptors for the listener and for a connection that waits for a slot.
const LISTENER_DESCRIPTORS: u64 = 2;
/// An allowance for the server's own descriptors when dividing a low limit between HTTP and TCP clients.
/// `Settings::reserve_descriptors` enforces the exact reserve.
const SERVER_DESCRIPTORS: u64 = 512;

/// Validates the settings, for both startup and `--check-config`.
pub(crate) fn check(http: &HttpSettings, settings: &mut Settings, is_node: bool) -> Result<(), Failure> {
    let Some(address) = http.listen else { return Ok(()) };
    if settings.is_base_protocol() {
        return Err(Failure::usage("--listen-http needs the extended protocol; remove --base-protocol"));
    }
    // A node checks for overlaps once it has resolved its own addresses.
    if !is_node {
        settings.check_distinct(&[&settings.listen[..], &[address]].concat())?;
    }
    settings.check_open(&[address])?;
    let warning = secret_warning(&settings.loaded);
    settings.loaded.warnings.extend(warning.map(str::to_owned));
    settings.check_encrypted("--listen-http", address)
}

/// Returns a warning if no HTTP header can carry the shared secret.
fn secret_warning(loaded: &Loaded) -> Option<&'static str> {
    let has_line_break = loaded.secret.expose().trim_ascii().iter().any(|byte| b"\r\n".contains(byte));
    has_line_break.then_some(
        "the secret has a line break inside, so no client of the HTTP API can send it; use one line, as from \
         `openssl rand -base64 32`",
    )
}

/// Returns the number of descriptors to reserve, after lowering the connection limit if it does not fit.
pub(crate) fn descriptors(http: &mut HttpSettings, settings: &mut Settings) -> u64 {
    if http.listen.is_none() {
        return 0;
    }
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let spare = limit.saturating_sub(u64::from(settings.limits.connections) + SERVER_DESCRIPTORS);
    let share = u32::try_from(spare.max(limit / 3)).unwrap_or(u32::MAX);
    if share < http.max_connections {
        settings.loaded.warnings.push(format!(
            "lowering --http-max-connections from {} to {share}: the open file limit is {limit}; raise it \
             (ulimit -n, or LimitNOFILE under systemd)",
            http.max_connections
        ));
        http.max_connections = share;
    }
    u64::from(http.max_connections) + LISTENER_DESCRIPTORS
}

/// Starts the gateway if it is enabled, and registers it for reloads, metrics and shutdown. Returns its address.
pub(crate) fn start(
    http: &HttpSettings,
    settings: &Settings,
    backend: LocalBackend,
    hooks: &mut Hooks,
) -> Result<Option<SocketAddr>, Failure> {
    let Some(address) = http.listen else { return Ok(None) };
    let max_connections = NonZeroU32::new(http.max_connections).unwrap_or(NonZeroU32::MIN);
    let initial = access(&settings.loaded, settings.credentials.access());
    let gateway = Gateway::start_with(address, max_connections, settings.footprint(), initial, backend)
        .map_err(|error| Failure::new(SYSTEM, format_args!("--listen-http: {error}")))?;
    info!(address = %gateway.local_addr(), tls = settings.loaded.tls.is_some(), "HTTP API started");
    let reloaded = gateway.clone();
    let scraped = gateway.clone();
    hooks.on_credentials(move |loaded, named| {
        if let Some(warning) = secret_warning(loaded) {
            warn!("{warning}");
        }
        reloaded.reload(access(loaded, named));
    });
    hooks.add_metrics(move |page| scraped.write_metrics(page));
    Ok(Some(hooks.gateway.get_or_init(|| gateway).local_addr()))
}

fn access(loaded: &Loaded, named: &ticketing_program::Access) -> Access {
    let tls = loaded.tls.as_ref().map(|tls| tls.config().clone());
    Access::new(named.keyring(loaded), tls)
}

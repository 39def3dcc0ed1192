//! Builds the client's TLS configuration from the command line.

use ticketing_proto::tls::ClientTls;
use ticketing_tokio::tls::{client_with_authorities, client_with_system_authorities, system_time};

use crate::exit::Failure;
use crate::options::flags::TlsArgs;

/// Returns the TLS configuration, or `None` for plaintext.
pub(crate) fn client(args: &TlsArgs) -> Result<Option<ClientTls>, Failure> {
    client_or_default(args, false)
}

/// Like [`client`], but `is_default` enables TLS unless `--tls=false` is given.
pub(crate) fn client_or_default(args: &TlsArgs, is_default: bool) -> Result<Option<ClientTls>, Failure> {
    let implied = is_default
        || args.tls_ca.is_some()
        || args.tls_name.is_some()
        || args.tls_dangerously_without_verification;
    if args.tls.unwrap_or(implied) { trust(args).map(Some) } else { Ok(None) }
}

fn trust(args: &TlsArgs) -> Result<ClientTls, Failure> {
    let tls = if args.tls_dangerously_without_verification {
        ClientTls::dangerous_without_verification(system_time()).map_err(Failure::internal)?
    } else if let Some(file) = &args.tls_ca {
        client_with_authorities(file).map_err(Failure::usage)?
    } else {
        client_with_system_authorities().map_err(Failure::usage)?
    };
    match &args.tls_name {
        Some(name) => tls.server_name(name).map_err(Failure::usage),
        None => Ok(tls),
    }
}

//! Decides which servers a client subcommand uses, and with which credentials.

pub(crate) mod fallback;
pub(crate) mod file;

use std::path::{PathBuf, absolute};
use std::{env, fmt};

use ticketing_program::input::remove_repeats;
use ticketing_program::{Escaped, SECRET, SecretSource, SecretVariables, secret_source};
use ticketing_proto::limits::DEFAULT_PORT;
use ticketing_tokio::Secret;

use self::file::ClientFile;
use crate::exit::Failure;
use crate::options::flags::{ClientArgs, TlsArgs};
use crate::options::value_parsers::List;

pub(crate) const SERVERS_VARIABLE: &str = "TICKETING_SERVERS";

/// The connection settings of a client. Paths are absolute, because `run`'s monitor changes its directory.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) addresses: Vec<String>,
    pub(crate) secret: Secret,
    /// The secret's file, to read it again after a rotation.
    pub(crate) secret_path: Option<PathBuf>,
    pub(crate) tls: TlsArgs,
    /// Whether to refuse a server that asks for no secret, because it is only the default and a secret is set.
    pub(crate) expects_secret: bool,
}

/// The source of the server addresses.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    Flag,
    Variable,
    File(PathBuf),
    Default,
}

impl Destination {
    /// Reads the secret and, if no flag or variable names a server, the client configuration file. Calls `warn`
    /// if other users can read the secret file. Fails if the default server is probably wrong.
    pub(crate) fn resolve(
        args: &ClientArgs,
        warn: impl FnOnce(fmt::Arguments<'_>),
    ) -> Result<(Self, Origin), Failure> {
        let file = if args.servers.is_empty() { ClientFile::find()? } else { None };
        let (mut addresses, origin) = match &file {
            Some(file) => (file.servers.clone(), Origin::File(file.path.clone())),
            None if args.servers.is_empty() => (vec![format!("127.0.0.1:{DEFAULT_PORT}")], Origin::Default),
            None => {
                let variable = env::var(SERVERS_VARIABLE).ok().and_then(|text| text.parse().ok());
                let is_variable = args.servers == variable.as_slice();
                let named = args.servers.iter().flat_map(|List(list)| list).map(|address| address.0.clone());
                (named.collect(), if is_variable { Origin::Variable } else { Origin::Flag })
            }
        };
        remove_repeats(&mut addresses);
        if origin == Origin::Default {
            fallback::check_default_server()?;
        }
        let file = file.unwrap_or_default();
        let source = secret_source(
            args.secret_file.as_deref(),
            SecretVariables::from_env(),
            file.secret_file.as_deref(),
        )?;
        let secret = source.read(SECRET)?;
        if let Some(warning) = source.warning(SECRET) {
            warn(format_args!("warning: {}", Escaped(&warning)));
        }
        let secret_path = match source {
            SecretSource::File(path) => absolute(path).ok(),
            _ => None,
        };
        let mut tls = file.tls_overridden_by(&args.tls);
        tls.tls_ca = tls.tls_ca.map(|file| absolute(&file).unwrap_or(file));
        let expects_secret = origin == Origin::Default && !secret.is_empty();
        Ok((Self { addresses, secret, secret_path, tls, expects_secret }, origin))
    }

    /// Describes the addresses and their source.
    pub(crate) fn describe(&self, origin: &Origin) -> String {
        let source = match origin {
            Origin::Flag => "from --server".to_owned(),
            Origin::Variable => format!("from {SERVERS_VARIABLE}"),
            Origin::File(path) => format!("from {}", Escaped(&path.to_string_lossy())),
            Origin::Default => {
                format!("by default (no --server, {SERVERS_VARIABLE} or {})", file::NAME)
            }
        };
        format!("using {} {source}", Escaped(&self.addresses.join(",")))
    }
}

//! Names the equivalents of options and subcommands that users know from flock, etcdctl and consul.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Options of other tools' lock commands, and the advice for `run` and `acquire`.
const LOCK_OPTIONS: [(&[&str], &str); 6] = [
    // Not an alias: etcdctl renews its lease, while `--lease` alone stops the command when it expires.
    (
        &["--ttl"],
        "use --lease; to keep the lock for longer, add --renew to `run` or --renewable to `acquire`",
    ),
    (&["-x", "-e", "--exclusive"], "omit it; a lock is exclusive unless you pass --shared or --limit"),
    (&["-c", "--command"], "use `ticketing run KEY -- sh -c COMMAND`"),
    (&["-o", "--close"], "omit it; the command never inherits the lock"),
    (
        &["-F", "--no-fork"],
        "omit it; `run` stays to release the lock. In a script, use `ticketing acquire KEY`",
    ),
    (&["-u", "--unlock"], "use `ticketing release KEY`"),
];

/// Connection options of etcdctl, and the advice for the subcommands that use the client port.
const CLIENT_OPTIONS: [(&[&str], &str); 2] =
    [(&["--endpoints"], "use --server"), (&["--cacert"], "use --tls-ca")];

const SUBCOMMANDS: [(&[&str], &str); 4] = [
    (&["lock"], "use `ticketing run KEY -- COMMAND`, or `ticketing acquire KEY` in a script"),
    (&["unlock"], "use `ticketing release KEY`"),
    (&["elect"], "use `ticketing run --label ADDRESS KEY -- COMMAND`"),
    (&["watch"], "use `ticketing who --watch KEY`"),
];

/// Replaces clap's guess at a similar name, if `error` is about a word that another tool has.
pub(crate) fn advise(error: &mut clap::Error, arguments: &[OsString]) {
    let subcommand = arguments.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let (context, known) = match (error.kind(), subcommand) {
        // flock's `-s` takes no value, so ours consumes the key.
        (ErrorKind::MissingRequiredArgument, "run" | "acquire")
            if arguments.iter().any(|word| word == "-s") =>
        {
            let advice = "-s is short for --server; for a shared lock, use --shared";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
            return;
        }
        (ErrorKind::UnknownArgument, "run" | "acquire") => {
            (ContextKind::InvalidArg, [&LOCK_OPTIONS[..], &CLIENT_OPTIONS].concat())
        }
        (ErrorKind::UnknownArgument, "renew") => {
            (ContextKind::InvalidArg, [&[(&["--ttl"][..], "use --lease")][..], &CLIENT_OPTIONS].concat())
        }
        (ErrorKind::UnknownArgument, "release" | "who" | "ping") => {
            (ContextKind::InvalidArg, CLIENT_OPTIONS.to_vec())
        }
        // The most similar name would leave the server without a secret.
        (ErrorKind::UnknownArgument, "serve") => (
            ContextKind::InvalidArg,
            vec![(
                &["--token-file"][..],
                "use --secret-file for clients, or --admin-token-file for the admin API",
            )],
        ),
        (ErrorKind::InvalidSubcommand, _) => (ContextKind::InvalidSubcommand, SUBCOMMANDS.to_vec()),
        _ => return,
    };
    let Some(ContextValue::String(word)) = error.get(context) else { return };
    if let Some(&(_, advice)) = known.iter().find(|(words, _)| words.contains(&word.as_str())) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    }
}

//! `ticketing checkpoints import`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ticketing_program::admin::checkpoints::{Entry, Import, Imported};
use ticketing_program::input::{read_text, read_text_from};
use ticketing_program::{create_checkpoints, output};
use ticketing_proto::lock::Checkpoints;

use super::args::ImportArgs;
use super::{fetch_page, unreadable};
use crate::exit::{Failure, UNKNOWN, USAGE, say};
use crate::operate::confirm::operator;
use crate::operate::endpoint::AdminClient;

/// The size limit of an import file, in bytes.
const MAX_IMPORT: u64 = 1 << 30;

pub(super) fn import(args: &ImportArgs) -> Result<(), Failure> {
    let is_stdin = args.file == Path::new("-");
    let text =
        if is_stdin { read_text_from(io::stdin(), MAX_IMPORT) } else { read_text(&args.file, MAX_IMPORT) };
    let text = text.map_err(|error| unreadable(USAGE, &args.file, &error))?;
    let invalid = |why: String| Failure::usage(format_args!("{}: {why}", args.file.display()));
    let mut what: Import = serde_json::from_str(&text).map_err(|error| {
        invalid(format!("{error}; expected the output of `ticketing checkpoints export`"))
    })?;
    let given = what.validate().map_err(invalid)?;
    let changed = if let Some(path) = &args.state_dir {
        write_directory(path, &given)?;
        given.len()
    } else {
        what.by = operator();
        what.reason.clone_from(&args.reason);
        send(&AdminClient::new(&args.endpoint)?, what, &given)?
    };
    output(format_args!("created or raised {changed} of {} checkpoints\n", given.len()))
}

/// Imports `given` through the admin API, and returns how many checkpoints changed.
fn send(endpoint: &AdminClient, mut what: Import, given: &Checkpoints) -> Result<usize, Failure> {
    // A server that rejects the request before reading its large body may close the connection instead.
    fetch_page(endpoint, "limit=1")?;
    what.checkpoints = given.iter().map(Entry::new).collect();
    let imported: Imported = endpoint.post_slow("/api/checkpoints/import", &what).map_err(explain_unknown)?;
    Ok(imported.changed)
}

fn explain_unknown(failure: Failure) -> Failure {
    if failure.code != UNKNOWN {
        return failure;
    }
    Failure::new(
        UNKNOWN,
        format_args!("the import may be partial, and is safe to repeat: {}", failure.message),
    )
}

fn write_directory(path: &Path, given: &Checkpoints) -> Result<(), Failure> {
    let is_new = !path.exists();
    let is_unrelated = has_only_other_files(path);
    create_checkpoints(path, given)?;
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if is_unrelated {
        say(format_args!(
            "warning: {} had other files, but no server's state; unless it is the server's --state-dir, finished \
             jobs will run again",
            absolute.display()
        ));
    } else if is_new {
        say(format_args!(
            "created the directory {}; check that it is the server's --state-dir",
            absolute.display()
        ));
    }
    warn_if_not_for_owner(path);
    Ok(())
}

/// Returns whether a directory has files, although no server has stored its tokens there.
fn has_only_other_files(directory: &Path) -> bool {
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    !directory.join("tokens").exists() && entries.any(|entry| entry.file_name() != "lost+found")
}

/// Warns if a state directory has files that this user could not give to the directory's owner.
fn warn_if_not_for_owner(directory: &Path) {
    let owner = |path: &Path| path.metadata().ok().map(|metadata| metadata.uid());
    // A server does not run as the owner of a directory that root shares with a group.
    let Some(user) = owner(directory).filter(|&user| user != 0) else { return };
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    if entries.any(|entry| entry.path().is_file() && owner(&entry.path()) != Some(user)) {
        say(format_args!(
            "warning: the files in {0} do not belong to its owner; if the server runs as that user, run: \
             chown -R {user} {0}",
            directory.display()
        ));
    }
}

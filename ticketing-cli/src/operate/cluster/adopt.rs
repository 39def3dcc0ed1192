//! `ticketing cluster adopt`.

use std::io::ErrorKind;

use ticketing_cluster::adopt_copy;
use ticketing_program::output;

use super::args::AdoptArgs;
use crate::exit::{Failure, NOT_ACQUIRED, SYSTEM};
use crate::operate::confirm::is_confirmed;

pub(super) fn adopt(args: &AdoptArgs) -> Result<(), Failure> {
    let shown = args.state_dir.display();
    let question = format!(
        "Adopting {shown} is safe only if the original has not run since the copy was made, and never runs again. \
         Continue?"
    );
    if !args.yes
        && !is_confirmed(&question, "pass --yes if the original has not run since the copy was made")?
    {
        return Err(Failure::new(NOT_ACQUIRED, "cancelled; the directory is unchanged"));
    }
    match adopt_copy(&args.state_dir) {
        Ok(true) => output(format_args!("adopted {shown}; start the node, and delete the original\n")),
        Ok(false) => output(format_args!("{shown} needs no adoption\n")),
        Err(error) => Err(match error.kind() {
            ErrorKind::InvalidInput => Failure::usage(format_args!("cannot adopt {error}")),
            ErrorKind::WouldBlock => Failure::new(
                SYSTEM,
                format_args!("cannot adopt {shown}: a node is using it; stop the node first"),
            ),
            _ => Failure::new(SYSTEM, format_args!("cannot adopt {error}")),
        }),
    }
}

//! Generates shell completions and man pages.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use roff::{Roff, roman};
use ticketing_program::{Escaped, output};

use crate::exit::{self, Failure};

const PROGRAM: &str = "ticketing";
const SOURCE: &str = concat!("ticketing ", env!("CARGO_PKG_VERSION"));

/// Print a shell completion script.
///
/// Save the script in your shell's completion directory, for example as
/// /usr/share/bash-completion/completions/ticketing, /usr/share/zsh/vendor-completions/_ticketing or
/// /usr/share/fish/vendor_completions.d/ticketing.fish.
#[derive(Args, Debug)]
pub(crate) struct CompletionsArgs {
    /// Target shell
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

/// Generate man pages.
///
/// Writes ticketing.1 and one page per subcommand, such as ticketing-run.1.
#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Output directory, created if missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Prints the completion script for `program`.
pub(crate) fn completions(args: &CompletionsArgs, mut program: Command) -> Result<u8, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, PROGRAM, &mut script);
    output(format_args!("{}", String::from_utf8_lossy(&script)))?;
    Ok(0)
}

/// Writes the man pages.
pub(crate) fn man(args: &ManArgs, program: Command) -> Result<u8, Failure> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    write_pages(&program, &args.dir).map_err(|error| {
        let dir = args.dir.to_string_lossy();
        Failure::new(exit::SYSTEM, format_args!("cannot write man pages to {}: {error}", Escaped(&dir)))
    })?;
    Ok(0)
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let page = Man::new(command.clone()).source(SOURCE).manual("Ticketing");
    let mut bytes = Vec::new();
    write_page(command, &page, &mut bytes)?;
    File::create(dir.join(page.get_filename()))?.write_all(&bytes)?;
    command.get_subcommands().try_for_each(|subcommand| write_pages(subcommand, dir))
}

fn write_page(command: &Command, page: &Man, to: &mut dyn Write) -> io::Result<()> {
    page.render_title(to)?;
    page.render_name_section(to)?;
    page.render_synopsis_section(to)?;
    page.render_description_section(to)?;
    page.render_options_section(to)?;
    if command.has_subcommands() {
        page.render_subcommands_section(to)?;
    }
    if let Some(notes) = command.get_after_long_help() {
        write_notes(&notes.to_string(), to)?;
    }
    if command.get_version().is_some() {
        page.render_version_section(to)?;
    }
    Ok(())
}

/// Renders the notes that follow `--help` as preformatted text, to preserve their tables.
fn write_notes(notes: &str, to: &mut dyn Write) -> io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", ["NOTES"]).control("nf", []);
    for line in notes.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []).to_writer(to)
}

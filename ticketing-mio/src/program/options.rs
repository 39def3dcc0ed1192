//! Command-line parsing and help output.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;

use ticketing_program::{ENDING, Failure, NOTES, OPTIONS, READY, ServerOption, Settings, Source, resolve};

/// The maximum line length of the help output.
const LINE: usize = 100;
const USAGE: &str = "Run a single-threaded lock server\n\nUsage: ticketing-mio [OPTIONS]\n";
/// The flags that are not in the option table.
const GENERAL: &str = "
Options:
  -h, --help     Print a summary (-h) or the full help (--help)
  -V, --version  Print the version
";

/// The action that the command line selects.
#[derive(Debug)]
pub(crate) enum Command {
    ShortHelp,
    Help,
    Version,
    /// Runs the server, or only validates its configuration.
    Serve(Box<Settings>),
}

/// Parses the arguments, merges them with the environment and the defaults, and validates the result.
pub(crate) fn parse(
    arguments: impl IntoIterator<Item = OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Command, Failure> {
    let mut flags = Source::default();
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let shown = argument.to_string_lossy().into_owned();
        match shown.as_str() {
            "-h" => return Ok(Command::ShortHelp),
            "--help" => return Ok(Command::Help),
            "--version" | "-V" => return Ok(Command::Version),
            _ => {}
        }
        let (name, value) = split(&argument);
        let option = name
            .and_then(|name| ServerOption::find(name.strip_prefix("--")?))
            .ok_or_else(|| Failure::usage(format_args!("unknown option `{shown}`; see --help")))?;
        let flag = format!("--{}", option.name);
        let value = match option.value_name() {
            None => value.unwrap_or_else(|| "true".into()),
            Some(value_name) => value
                .or_else(|| arguments.next())
                .ok_or_else(|| Failure::usage(format_args!("{flag} requires a value ({value_name})")))?,
        };
        flags.add(option, value, flag);
    }
    let settings = resolve(&flags, variable, &Source::default())?;
    settings.check_safe_defaults()?;
    Ok(Command::Serve(Box::new(settings)))
}

/// Splits `--flag=value` at the first `=`. The name is `None` if it is not UTF-8.
fn split(argument: &OsStr) -> (Option<&str>, Option<OsString>) {
    use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
    let bytes = argument.as_bytes();
    let end = bytes.iter().position(|&byte| byte == b'=').unwrap_or(bytes.len());
    let value = bytes.get(end + 1..).map(|value| OsString::from_vec(value.to_vec()));
    (std::str::from_utf8(&bytes[..end]).ok(), value)
}

/// Returns the output of `-h`: one line per option.
pub(crate) fn short_help() -> String {
    let mut help = [USAGE, GENERAL].concat();
    for group in groups() {
        help.extend(["\n", group[0].group, ":\n"]);
        let width = group.iter().map(|option| flag(option).len()).max().unwrap_or_default();
        for option in group {
            // Writing to a String does not fail.
            let _ = writeln!(help, "  {:width$}  {}{}", flag(option), option.summary, default(option));
        }
    }
    help
}

/// Returns the output of `--help`.
pub(crate) fn help() -> String {
    let mut help = USAGE.to_owned();
    for paragraph in [READY, "Flags override environment variables."]
        .into_iter()
        .chain(ENDING.lines().filter(|line| !line.is_empty()))
    {
        help.push('\n');
        wrap(&mut help, "", paragraph);
    }
    help.push_str(GENERAL);
    for group in groups() {
        help.extend(["\n", group[0].group, ":\n"]);
        for option in group {
            let _ = writeln!(help, "  {}  [env: {}]{}", flag(option), option.variable(), default(option));
            wrap(&mut help, "          ", option.help);
        }
    }
    let _ = writeln!(help, "\n{NOTES}");
    help
}

fn groups() -> impl Iterator<Item = &'static [ServerOption]> {
    OPTIONS.chunk_by(|one, next| one.group == next.group)
}

fn flag(option: &ServerOption) -> String {
    let (space, value) = option.value_name().map_or(("", ""), |name| (" ", name));
    format!("--{}{space}{value}", option.name)
}

fn default(option: &ServerOption) -> String {
    option.default().map_or_default(|default| format!(" [default: {default}]"))
}

/// Appends `paragraph`, indented and wrapped at word boundaries.
fn wrap(help: &mut String, indent: &str, paragraph: &str) {
    let mut column = 0;
    for word in paragraph.split(' ') {
        let is_first = column == 0;
        if !is_first && column + 1 + word.len() <= LINE {
            help.push(' ');
            column += 1;
        } else {
            help.push_str(if is_first { "" } else { "\n" });
            help.push_str(indent);
            column = indent.len();
        }
        help.push_str(word);
        column += word.len();
    }
    help.push('\n');
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use ticketing_proto::limits::Limits;

    use super::*;

    fn parsed(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Command, Failure> {
        let value =
            |name: &str| environment.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        parse(arguments.iter().map(OsString::from), value)
    }

    fn settings(arguments: &[&str], environment: &[(&str, &str)]) -> Settings {
        match parsed(&[arguments, &["--in-memory"]].concat(), environment) {
            Ok(Command::Serve(settings)) => *settings,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn value_follows_a_space_or_an_equals_sign() {
        let flags = ["--max-keys=9", "--listen", "127.0.0.1:3", "--allow-no-secret", "--max-keys", "8"];
        let settings = settings(&flags, &[("TICKETING_MAX_KEYS", "7"), ("TICKETING_MAX_WAITERS", "6")]);
        assert_eq!(settings.limits, Limits { keys: 8, waiters: 6, ..Limits::default() });
        assert_eq!(settings.listen, ["127.0.0.1:3".parse().expect("an address")]);
        assert!(settings.allow_no_secret);
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let error = |arguments: &[&str]| parsed(arguments, &[]).expect_err("invalid input").message;
        assert_eq!(error(&["--max-kyes", "5"]), "unknown option `--max-kyes`; see --help");
        assert_eq!(error(&["serve"]), "unknown option `serve`; see --help");
        assert_eq!(error(&["--max-keys"]), "--max-keys requires a value (N)");
        assert!(error(&["--max-keys=0"]).starts_with("--max-keys: 0 is not a whole number"));
        assert!(error(&["--allow-no-secret=maybe"]).starts_with("--allow-no-secret: "));
        assert!(error(&["--secret-file", "/nonexistent"]).contains("/nonexistent"));
    }

    #[test]
    fn help_lists_every_option_and_ignores_later_arguments() {
        assert_matches!(parsed(&["--help", "--nonsense"], &[]), Ok(Command::Help));
        assert_matches!(parsed(&["-V"], &[]), Ok(Command::Version));
        assert!(settings(&["--check-config"], &[]).is_check);
        let help = help();
        for option in OPTIONS {
            assert!(help.contains(&format!("  --{}", option.name)) && help.contains(&option.variable()));
        }
        assert!(help.lines().all(|line| line.len() <= LINE), "lines fit the terminal width");
        assert!(help.contains("[default: 127.0.0.1:5225]\n          IPv4 or IPv6 address"));
    }

    #[test]
    fn short_help_has_one_line_per_option_and_each_heading_once() {
        assert_matches!(parsed(&["-h"], &[]), Ok(Command::ShortHelp));
        let help = short_help();
        for option in OPTIONS {
            assert!(help.lines().any(|line| line.contains(&flag(option)) && line.contains(option.summary)));
            assert_eq!(help.matches(&format!("\n{}:\n", option.group)).count(), 1);
        }
        assert!(help.lines().all(|line| line.len() <= 80), "{help}");
    }
}

//! Builds clap arguments from the option table that both server binaries share.

use std::ffi::OsString;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use ticketing_program::{Form, HTTP_OPTIONS, OPTIONS, ServerOption, Source};

/// Returns the table options of `ticketing serve`.
pub(crate) fn all() -> impl Iterator<Item = &'static ServerOption> {
    OPTIONS.iter().chain(HTTP_OPTIONS)
}

/// The server options given on the command line.
#[derive(Clone, Default, Debug)]
pub(crate) struct Options(pub(crate) Source);

impl Args for Options {
    fn augment_args(command: Command) -> Command {
        all().fold(command, |command, option| command.arg(argument(option)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = Self::default();
        options.update_from_arg_matches(matches)?;
        Ok(options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for option in all() {
            let values = matches
                .try_get_many::<OsString>(option.name)
                .map_err(|error| clap::Error::raw(ErrorKind::UnknownArgument, error))?;
            for value in values.into_iter().flatten() {
                self.0.add(option, value, format!("--{}", option.name));
            }
        }
        Ok(())
    }
}

/// Builds the clap argument for an option. Environment variables are read by `ticketing_program::resolve`,
/// not by clap.
fn argument(option: &'static ServerOption) -> Arg {
    let variable = option.variable();
    let default = option.default().map_or_default(|default| format!(" [default: {default}]"));
    let parser = OsStringValueParser::new().try_map(move |value| option.check(&value).map(|()| value));
    let argument = Arg::new(option.name)
        .long(option.name)
        .value_name(option.value_name().unwrap_or("BOOL"))
        .value_parser(parser)
        .help_heading(option.group)
        .help(format!("{}{default}", option.summary))
        .long_help(format!("{} [env: {variable}]{default}", option.help));
    match option.form() {
        Form::List => argument.action(ArgAction::Append),
        Form::Switch => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Form::Text | Form::Path | Form::Number => argument,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use ticketing_program::{Failure, Settings, resolve};

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: Options,
    }

    fn resolved(arguments: &[&str]) -> Result<Settings, Failure> {
        let flags = Flags::try_parse_from([&["serve"], arguments].concat());
        resolve(&flags.map_err(Failure::usage)?.options.0, |_| None, &Source::default())
    }

    #[test]
    fn flags_are_built_from_the_option_table() {
        let flags = [
            "--max-keys",
            "9",
            "--listen",
            "127.0.0.1:3",
            "--listen=127.0.0.1:4,[::1]:5",
            "--allow-no-secret",
        ];
        let settings = resolved(&flags).expect("good");
        assert_eq!((settings.limits.keys, settings.listen.len(), settings.allow_no_secret), (9, 3, true));
        assert!(!settings.is_check);
        assert!(resolved(&["--check-config", "--allow-no-secret=false"]).expect("good").is_check);
        let wrong = resolved(&["--max-keys", "0"]).expect_err("a limit of 0").message;
        assert!(wrong.contains("--max-keys") && wrong.contains("0 is not a whole number from 1"), "{wrong}");
        assert!(
            resolved(&["--secret-file", "/nonexistent"])
                .expect_err("no file")
                .message
                .contains("/nonexistent")
        );
    }
}

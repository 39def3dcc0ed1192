//! Parses the server's TOML configuration file.

mod node;

use std::fmt;
use std::path::Path;

use clap::{Args as _, Command};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use ticketing_cluster::{explain_toml, nearest_key};
use ticketing_program::input::{MAX_CONFIG_FILE, read_text};
use ticketing_program::{Failure, Form, ServerOption, Source};

use self::node::{NodeKey, NodeOptions};
use super::flags::ServeArgs;
use super::table_flags;

/// The contents of a configuration file.
#[derive(Default, Debug)]
pub(crate) struct File {
    pub(crate) options: Source,
    pub(crate) node: NodeOptions,
}

/// A key of the file.
#[derive(Clone, Copy)]
enum Key {
    Server(&'static ServerOption),
    Node(NodeKey),
}

/// Reads a configuration file. Relative paths are resolved against the file's directory.
///
/// # Errors
///
/// Fails if the file is unreadable, is not valid TOML, or contains an unknown option or an invalid value.
pub(crate) fn read(path: &Path) -> Result<File, Failure> {
    let shown = path.display();
    let text = read_text(path, MAX_CONFIG_FILE).map_err(|error| {
        Failure::usage(format_args!("the configuration file {shown} cannot be read: {error}"))
    })?;
    parse(&text, path.parent().unwrap_or(Path::new(""))).map_err(|error| {
        // Report only the key, because the value may be a misplaced secret.
        let (number, why) = explain_toml(&text, &error);
        let line = text.lines().nth(number - 1).unwrap_or_default();
        // An unknown key may be a base64 secret, which ends with `=`.
        let key = line.split_once('=').map(|(key, _)| key.trim()).filter(|key| find(key).is_some());
        let key = key.map_or_default(|key| format!(", {key}"));
        Failure::usage(format_args!("invalid configuration file {shown}, line {number}{key}: {why}"))
    })
}

/// Parses the contents of a file in `dir`.
fn parse(text: &str, dir: &Path) -> Result<File, toml::de::Error> {
    toml::Deserializer::parse(text)?.deserialize_map(Table { dir })
}

fn find(name: &str) -> Option<Key> {
    let option = table_flags::all().find(|option| option.is_of_files() && option.name == name);
    option.map(Key::Server).or_else(|| NodeKey::find(name).map(Key::Node))
}

/// Explains why `name` is not a key of the file, and suggests the option that it resembles.
fn unknown(name: &str) -> String {
    let command = ServeArgs::augment_args(Command::new("serve"));
    let flags = command.get_arguments().filter_map(|argument| argument.get_long());
    match nearest_key(name, flags) {
        Some((_, flag)) if find(flag).is_some() => {
            format!("unknown option `{name}`; did you mean `{flag}`?")
        }
        Some((0, flag)) => format!("`{name}` is not allowed in the file; pass --{flag} instead"),
        _ => format!("unknown option `{name}`; see `ticketing serve --help`"),
    }
}

/// Deserializes the top-level table.
struct Table<'a> {
    dir: &'a Path,
}

impl<'de> Visitor<'de> for Table<'_> {
    type Value = File;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("options")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<File, A::Error> {
        let mut file = File::default();
        let dir = self.dir;
        while let Some(key) = map.next_key_seed(Name)? {
            match key {
                Key::Server(option) => {
                    map.next_value_seed(Value { option, dir, source: &mut file.options })?;
                }
                Key::Node(key) => map.next_value_seed(node::Value { key, dir, options: &mut file.node })?,
            }
        }
        Ok(file)
    }
}

/// Deserializes an option's name.
struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Key;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of an option")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        find(name).ok_or_else(|| E::custom(unknown(name)))
    }
}

/// Deserializes and validates an option's value.
struct Value<'a> {
    option: &'static ServerOption,
    dir: &'a Path,
    source: &'a mut Source,
}

impl Value<'_> {
    fn add<E: Error>(&mut self, text: &str) -> Result<(), E> {
        self.option.check(text.as_ref()).map_err(E::custom)?;
        let name = self.option.name;
        if self.option.form() == Form::Path {
            self.source.add(self.option, self.dir.join(text), name);
        } else {
            self.source.add(self.option, text, name);
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.option.form() {
            Form::List => "a string or an array of strings",
            Form::Text | Form::Path => "a string",
            Form::Number => "a whole number",
            Form::Switch => "true or false",
        })
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<(), E> {
        self.add(text)
    }

    fn visit_i64<E: Error>(mut self, number: i64) -> Result<(), E> {
        match self.option.form() {
            // `admin = 5226` is a port, which needs no quotes.
            Form::Number | Form::Text => self.add(&number.to_string()),
            _ => Err(E::invalid_type(serde::de::Unexpected::Signed(number), &self)),
        }
    }

    fn visit_bool<E: Error>(mut self, is_on: bool) -> Result<(), E> {
        match self.option.form() {
            Form::Switch => self.add(&is_on.to_string()),
            _ => Err(E::invalid_type(serde::de::Unexpected::Bool(is_on), &self)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut texts: A) -> Result<(), A::Error> {
        if self.option.form() != Form::List {
            return Err(A::Error::invalid_type(serde::de::Unexpected::Seq, &self));
        }
        while let Some(text) = texts.next_element::<String>()? {
            self.add(&text)?;
        }
        if self.source.has(self.option) {
            Ok(())
        } else {
            Err(A::Error::custom("expected at least one address"))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use ticketing_program::{OPTIONS, Settings, resolve};
    use ticketing_proto::limits::Limits;

    use super::*;

    fn resolved(text: &str) -> Result<Settings, Failure> {
        let file = parse(text, Path::new("/dir")).map_err(Failure::usage)?;
        resolve(&Source::default(), |_| None, &file.options)
    }

    fn error(text: &str) -> String {
        parse(text, Path::new("/dir")).expect_err("a wrong file").to_string()
    }

    #[test]
    fn the_file_accepts_every_option_except_per_invocation_ones() {
        for option in OPTIONS {
            let value = match option.form() {
                Form::List => "\"127.0.0.1:1\"",
                Form::Path => "\"p\"",
                Form::Number => "5",
                Form::Switch => "true",
                Form::Text if option.name == "log-format" => "\"json\"",
                Form::Text if option.name == "admin" => "\"5226\"",
                Form::Text => "\"debug\"",
            };
            let read = parse(&format!("{} = {value}", option.name), Path::new("/dir"));
            assert_eq!(
                read.is_ok_and(|file| file.options.has(option)),
                option.is_of_files(),
                "{}",
                option.name
            );
        }
        assert!(!error("check-config = true").is_empty());
    }

    #[test]
    fn values_in_the_file_are_applied() {
        let settings =
            resolved("max-keys = 7\nlisten = [\"127.0.0.1:1\", \"[::1]:2, [::1]:3\"]\nstate-dir = \"s\"");
        let settings = settings.expect("good");
        assert_eq!((settings.limits.keys, settings.listen.len()), (7, 3));
        assert_eq!(settings.state_dir.as_deref(), Some(Path::new("/dir/s")), "relative to the file");
        assert_eq!(
            resolved("admin = 5226").expect("good").admin,
            "127.0.0.1:5226".parse().ok(),
            "a port alone"
        );
        assert_eq!(resolved("listen = \"127.0.0.1:7, [::1]:7\"").expect("good").listen.len(), 2);
        assert!(resolved("listen = \"0.0.0.0:1\"\nallow-no-secret = true").expect("good").allow_no_secret);
        assert!(
            resolved("secret-file = \"/nonexistent\"").expect_err("no file").message.contains("/nonexistent")
        );
    }

    #[test]
    fn an_unknown_name_or_a_bad_value_is_an_error_that_names_it() {
        assert!(error("max-kyes = 5").contains("max-kyes"));
        assert!(error("config = 1").contains("`config` is not allowed in the file; pass --config"));
        assert!(error("listen_peers = 1").contains("did you mean `listen-peers`?"));
        for (line, cause) in [
            ("cluster = ''", "empty"),
            ("cluster = 1", "a path"),
            ("[[node]]", "this may be a cluster file"),
            ("listen-peers = 'a:1'", "IP:PORT"),
        ] {
            assert!(error(line).contains(cause), "{line}");
        }
        assert!(error("[limits]\nkeys = 5").contains("limits"));
        let zero = error("max-keys = 0");
        assert!(zero.contains("max-keys") && zero.contains("0 is not a whole number from 1"), "{zero}");
        for wrong in ["\"many\"", "true", "1.5", "[]", "{}", "-1"] {
            assert!(error(&format!("max-keys = {wrong}")).contains("max-keys"), "{wrong}");
        }
        assert!(error("listen = [\"localhost:1\"]").contains("localhost:1"));
        assert!(error("listen = 5").contains("a string or an array of strings"));
        assert!(error("listen = []").contains("expected at least one address"));
        assert!(error("log-format = \"xml\"").contains("xml"));
        assert!(error("log-level = [\"info\"]").contains("a string"));
        assert!(error("allow-no-secret = \"maybe\"").contains("neither true nor false"));
        for name in ["state_dir", "stateDir", "--state-dir", "TICKETING_STATE_DIR", "stat-dri"] {
            assert!(error(&format!("{name} = 's'")).contains("did you mean `state-dir`?"), "{name}");
        }
        assert!(error("secret-file = \"a\"\nsecret-file = \"b\"").contains("duplicate key"));
        assert!(error("token-file = \"a\"").contains("unknown option `token-file`"));
    }

    /// Generates a valid, almost valid or random line.
    fn line() -> impl Strategy<Value = String> {
        let name = select(vec![
            "listen",
            "allow-no-secret",
            "first-token",
            "max-keys",
            "max-waiters",
            "log-format",
            "log-level",
            "max",
        ]);
        let value = prop_oneof![
            any::<i64>().prop_map(|number| number.to_string()),
            (0..9_u8).prop_map(|number| number.to_string()),
            any::<bool>().prop_map(|is_so| is_so.to_string()),
            select(vec![
                "\"json\"",
                "\"debug\"",
                "\"127.0.0.1:7\"",
                "[\"[::1]:7, 127.0.0.1:7\"]",
                "[]",
                "{}",
                "1.5"
            ])
            .prop_map(str::to_owned),
            any::<String>().prop_map(|text| format!("{text:?}")),
        ];
        prop_oneof![
            8 => (name, value).prop_map(|(name, value)| format!("{name} = {value}")),
            1 => any::<String>(),
        ]
    }

    proptest! {
        #[test]
        fn any_file_is_applied_or_rejected_with_a_reason(lines in vec(line(), 0..5)) {
            match parse(&lines.join("\n"), Path::new("/dir")) {
                Ok(file) => match resolve(&Source::default(), |_| None, &file.options) {
                    Ok(settings) => {
                        let keys = settings.limits.keys;
                        let is_written = lines.contains(&format!("max-keys = {keys}"));
                        prop_assert!(is_written || keys == Limits::default().keys);
                    }
                    Err(failure) => prop_assert!(!failure.message.is_empty()),
                },
                Err(error) => prop_assert!(!error.to_string().is_empty()),
            }
        }
    }
}

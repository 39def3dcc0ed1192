//! JSON output for terminals. The fuzz target `text` includes this file, so it must use nothing else of this crate.

use std::io;

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use ticketing_program::Json;

/// Returns one line of JSON that is safe to show on a terminal.
pub(crate) fn json(content: &impl Serialize) -> String {
    let mut line = Vec::new();
    let mut serializer = Serializer::with_formatter(&mut line, Printable);
    content.serialize(&mut serializer).expect("plain structs serialize to JSON");
    String::from_utf8(line).expect("JSON is UTF-8")
}

/// Rounds a number of seconds to whole milliseconds.
pub(crate) fn rounded(seconds: f64) -> f64 {
    (seconds * 1000.0).round() / 1000.0
}

/// Also escapes the non-printable characters that JSON allows in strings, such as direction overrides.
struct Printable;

impl Formatter for Printable {
    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        // A fragment contains no quotes of its own.
        writer.write_all(Json(text).to_string().trim_matches('"').as_bytes())
    }
}

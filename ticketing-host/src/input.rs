//! Reads user-written files and values, with the same rules for every binary.

mod address;
mod duration;
mod file;
mod lookalike;
mod secret;

pub use address::{check_address, parse_server_address, remove_repeats};
pub use duration::parse_duration;
pub use file::{MAX_CONFIG_FILE, MAX_SECRET_FILE, read_file, read_pem, read_text, read_text_from};
pub use lookalike::with_lookalike_hint;
pub(crate) use secret::read_secret;
pub use secret::{MIN_SECRET, bearer_token, reread_secret, secret_hint};

/// The UTF-8 byte order mark.
const BOM: &[u8] = b"\xef\xbb\xbf";

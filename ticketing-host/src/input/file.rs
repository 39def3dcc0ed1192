//! Bounded file reads and text decoding.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use ticketing_proto::tls::normalize_pem;

use super::BOM;

/// The size limit of a file that contains one secret or token, in bytes.
pub const MAX_SECRET_FILE: u64 = 4096;
/// The size limit of a configuration, cluster or credentials file, in bytes.
pub const MAX_CONFIG_FILE: u64 = 1 << 20;
/// The size limit of a PEM file, in bytes.
pub(crate) const MAX_PEM_FILE: u64 = 4 << 20;

/// Reads a file, pipe or device of at most `limit` bytes. Uses blocking I/O.
///
/// # Errors
/// Returns the I/O error, or [`ErrorKind::InvalidData`] as soon as the input exceeds `limit`.
pub fn read_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    read_bounded(File::open(path)?, limit)
}

fn read_bounded(reader: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(invalid(format!("the file is larger than {limit} bytes")));
    }
    Ok(bytes)
}

/// Reads a text file in UTF-8, or in UTF-16 with a byte order mark, and drops the mark.
///
/// # Errors
/// Fails like [`read_file`], or with the number of the first line that is in another encoding.
pub fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    read_text_from(File::open(path)?, limit)
}

/// Reads text like [`read_text`] from another source, such as standard input.
///
/// # Errors
/// Fails like [`read_text`].
pub fn read_text_from(reader: impl Read, limit: u64) -> io::Result<String> {
    String::from_utf8(decode(&read_bounded(reader, limit)?)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|&byte| byte == b'\n').count();
        invalid(format!("line {line} is not UTF-8; save the file as UTF-8"))
    })
}

/// Reads a PEM file and [normalizes](normalize_pem) it. Text between the blocks need not be UTF-8.
///
/// # Errors
/// Fails like [`read_file`] with a limit of `MAX_PEM_FILE`.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    Ok(normalize_pem(&decode(&read_file(path, MAX_PEM_FILE)?)?))
}

/// Drops a byte order mark, and converts UTF-16 (the default of Windows PowerShell) to UTF-8.
fn decode(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => String::from_utf16le(units),
        [0xfe, 0xff, units @ ..] => String::from_utf16be(units),
        utf8 => return Ok(utf8.trim_prefix(BOM).to_vec()),
    };
    text.map(String::into_bytes).map_err(|_| invalid("invalid UTF-16; save the file as UTF-8".to_owned()))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8], limit: u64) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, bytes).expect("written");
        read_text(file.path(), limit).map_err(|error| error.to_string())
    }

    #[test]
    fn the_limit_is_inclusive_and_named() {
        assert_eq!(text(b"abcd", 4).as_deref(), Ok("abcd"));
        assert_eq!(text(b"abcde", 4), Err("the file is larger than 4 bytes".to_owned()));
    }

    #[test]
    #[cfg(unix)]
    fn an_endless_file_is_rejected() {
        let error = read_pem(Path::new("/dev/zero")).expect_err("too large");
        assert_eq!(error.to_string(), "the file is larger than 4194304 bytes");
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in ["aé".as_bytes(), "\u{feff}aé".as_bytes(), b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"]
        {
            assert_eq!(text(bytes, 99).as_deref(), Ok("aé"), "{bytes:?}");
        }
        assert!(text(b"a\ncaf\xe9", 99).expect_err("Latin-1").starts_with("line 2 is not UTF-8"));
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\0\xd8"] {
            assert!(text(bytes, 99).expect_err("truncated").starts_with("invalid UTF-16"));
        }
    }
}

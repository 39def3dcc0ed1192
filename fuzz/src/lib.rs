//! The harness of the fuzz targets for parsers outside the core. See `docs/fuzzing.md`.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::sync::LazyLock;

use ticketing_test_support::counting::{self, Counting};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// One parser of a target.
pub struct Parser {
    /// The first byte of this parser's inputs.
    pub selector: u8,
    /// Parses the rest of the input, and panics if an assertion fails.
    pub check: fn(&[u8]),
    /// The limit on the peak memory of `check`.
    pub memory: Memory,
}

/// A number of bytes that depends on the length of the input.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    pub fixed: usize,
    pub per_byte: usize,
}

/// Runs the parser that the first byte of `data` selects, if there is one.
///
/// # Panics
/// If its check fails or exceeds its memory.
pub fn run(data: &[u8], parsers: &[Parser]) {
    let Some((&selector, input)) = data.split_first() else { return };
    let Some(Parser { check, memory, .. }) = parsers.iter().find(|parser| parser.selector == selector) else {
        return;
    };
    let (peak, ()) = counting::peak_during(|| check(input));
    let len = input.len();
    assert!(peak <= memory.fixed + memory.per_byte * len, "{len} bytes took {peak}, more than {memory:?}");
}

/// Runs `check` if `data` is UTF-8.
pub fn text(data: &[u8], check: fn(&str)) {
    if let Ok(text) = str::from_utf8(data) {
        check(text);
    }
}

/// Runs `future` on a new runtime, on which timeouts take no real time. No task outlives the input.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime starts").block_on(future)
}

/// Returns an unnamed file that contains `bytes`. Each call reuses the same file.
pub fn store(bytes: &[u8]) -> File {
    static FILE: LazyLock<File> = LazyLock::new(|| tempfile::tempfile().expect("a temporary file"));
    let fill = || {
        let mut file = FILE.try_clone()?;
        file.rewind()?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.rewind().map(|()| file)
    };
    fill().expect("the temporary file is writable")
}

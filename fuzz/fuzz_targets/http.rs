//! The bodies and headers of the HTTP API.
#![no_main]

use ticketing_fuzz::{Memory, Parser, run};
use ticketing_http::fuzzing::{body, headers};
use ticketing_http::internal::Operation;

const REQUEST: Memory = Memory { fixed: 128 << 10, per_byte: 256 };
/// Two bytes make an operation, which gets an error of its own.
const BATCH: Memory = Memory { fixed: 128 << 10, per_byte: 2048 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'a', check: |data| body(Operation::Acquire, data), memory: REQUEST },
    Parser { selector: b'n', check: |data| body(Operation::Renew, data), memory: REQUEST },
    Parser { selector: b'r', check: |data| body(Operation::Release, data), memory: REQUEST },
    Parser { selector: b'c', check: |data| body(Operation::Cancel, data), memory: REQUEST },
    Parser { selector: b'w', check: |data| body(Operation::Watch, data), memory: REQUEST },
    Parser { selector: b'v', check: |data| body(Operation::Advance, data), memory: REQUEST },
    Parser { selector: b'b', check: |data| body(Operation::Batch, data), memory: BATCH },
    Parser { selector: b'h', check: headers, memory: REQUEST },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

//! The peer handshake and messages.
#![no_main]

use ticketing_cluster::fuzzing::{hello, request, response, trunk, unauthenticated, welcome};
use ticketing_fuzz::{Memory, Parser, block_on, run};

/// The input counts only because the check copies it.
const HANDSHAKE: Memory = Memory { fixed: 96 << 10, per_byte: 2 };
const MESSAGE: Memory = Memory { fixed: 4 << 10, per_byte: 256 };
/// Three bytes open a stream, which has buffers.
const TRUNK: Memory = Memory { fixed: 96 << 10, per_byte: 2048 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'u', check: |data| block_on(unauthenticated(data)), memory: HANDSHAKE },
    Parser { selector: b'h', check: |data| block_on(hello(data)), memory: HANDSHAKE },
    Parser { selector: b'w', check: |data| block_on(welcome(data)), memory: HANDSHAKE },
    Parser { selector: b'q', check: request, memory: MESSAGE },
    Parser { selector: b'r', check: response, memory: MESSAGE },
    Parser { selector: b't', check: |data| block_on(trunk(data)), memory: TRUNK },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

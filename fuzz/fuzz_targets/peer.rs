//! The peer handshake and messages.
#![no_main]

use ticketing_cluster::Surveyed;
use ticketing_cluster::fuzzing::{hello, request, response, trunk, unauthenticated, welcome};
use ticketing_fuzz::{Memory, Parser, block_on, run};

/// The input counts only because the check copies it.
const HANDSHAKE: Memory = Memory { fixed: 96 << 10, per_byte: 2 };
/// Ten bytes make an entry with one member, which takes a whole B-tree node of about 1 KiB.
const REQUEST: Memory = Memory { fixed: 4 << 10, per_byte: 256 };
/// Decoding is the worst case. A survey can claim one member for each remaining byte, and the decoder reserves them
/// all. Each of those bytes can also be an empty warning, in a list that takes three times its length while it grows.
/// The check's copies take less, because a member that really decodes has at least 10 bytes.
const RESPONSE: Memory = Memory { fixed: 4 << 10, per_byte: size_of::<Surveyed>() + 3 * size_of::<String>() };
/// Three bytes open a stream, which has buffers.
const TRUNK: Memory = Memory { fixed: 96 << 10, per_byte: 2048 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'u', check: |data| block_on(unauthenticated(data)), memory: HANDSHAKE },
    Parser { selector: b'h', check: |data| block_on(hello(data)), memory: HANDSHAKE },
    Parser { selector: b'w', check: |data| block_on(welcome(data)), memory: HANDSHAKE },
    Parser { selector: b'q', check: request, memory: REQUEST },
    Parser { selector: b'r', check: response, memory: RESPONSE },
    Parser { selector: b't', check: |data| block_on(trunk(data)), memory: TRUNK },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

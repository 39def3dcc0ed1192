//! The files of a cluster node.
#![no_main]

use ticketing_cluster::fuzzing::{changes, segment, snapshot, watermark};
use ticketing_fuzz::{Memory, Parser, run, store};

const MEMORY: Memory = Memory { fixed: 256 << 10, per_byte: 256 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'l', check: |data| segment(data, store), memory: MEMORY },
    Parser { selector: b'c', check: changes, memory: MEMORY },
    Parser { selector: b's', check: snapshot, memory: MEMORY },
    Parser { selector: b'w', check: watermark, memory: MEMORY },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

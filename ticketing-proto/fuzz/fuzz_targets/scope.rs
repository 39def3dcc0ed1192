#![no_main]

#[expect(unused_imports, reason = "each binary uses one of the shared targets")]
#[path = "../../tests/fuzz/targets/mod.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::scope(data));

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ticketing_test_support::fuzz::config(data));

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftline_fuzz::bounded(data, 1 << 20, 256, raftline::unstable::cmd::fuzzing::directives));

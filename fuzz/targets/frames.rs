#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftline_fuzz::bounded(data, 512 << 10, 256, raftline::unstable::transport::fuzzing::frames));

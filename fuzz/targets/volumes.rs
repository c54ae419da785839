#![no_main]

// A short SETRANGE stores 64 MiB, and the target holds the state twice.
libfuzzer_sys::fuzz_target!(|data: &[u8]| raftline_fuzz::bounded(data, 1 << 30, 256, raftline::unstable::cmd::fuzzing::volumes));

//! Compiles `proto/*.proto` to `src/wire/proto/`. The output is committed, so that a build needs no Protobuf compiler.
//!
//! ```sh
//! cargo run -p raftline-proto               # updates the files
//! cargo run -p raftline-proto -- --check    # fails if one is out of date
//! ```

use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use prost_build::{Config, Module};
use protox::prost_reflect::prost_types::FileDescriptorProto;

const FILES: [&str; 2] = ["peer.proto", "disk.proto"];

fn main() -> Result<()> {
    let check = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => false,
        [option] if option == "--check" => true,
        other => bail!("found {other:?}, expected no argument or --check"),
    };
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let files = protox::compile(FILES, [root.join("proto")])?.file;
    let module = |file: &FileDescriptorProto| Module::from_protobuf_package_name(file.package());
    let requests = files.iter().map(|file| (module(file), file.clone())).collect();
    // Byte fields become `Bytes`: decoding an entry then shares the frame's buffer instead of copying it.
    let generated = Config::new().bytes(["."]).generate(requests)?;
    for file in &files {
        let name = file.name();
        let code = format!(
            "//! Generated from `proto/{name}` by `cargo run -p raftline-proto`. Do not edit.\n\n{}",
            generated[&module(file)]
        );
        let path = root.join("src/wire/proto").join(name).with_extension("rs");
        if check {
            let is_current = fs::read_to_string(&path).is_ok_and(|stored| stored == code);
            ensure!(
                is_current,
                "the code for {name} is out of date: run `cargo run -p raftline-proto`"
            );
        } else {
            fs::write(&path, code).with_context(|| format!("failed to write {}", path.display()))?;
        }
    }
    Ok(())
}

//! Compiles one object file of Lua and one of mimalloc again, with small changes for which neither library has an
//! option.
//!
//! Each patched object is linked with `+whole-archive`, ahead of the dependency. It defines the same symbols as the
//! original, so the linker never loads that one.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let out_dir = env::var("OUT_DIR")?;
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-search=native={out_dir}");
    // `main.rs` links the other patch.
    println!("cargo::rustc-link-lib=static:+whole-archive=lua_patched");
    patch_mimalloc(out_dir.as_ref())?;
    patch_lua(out_dir.as_ref())
}

/// mimalloc without its pages of 4 MiB. Each thread would have one for each of eleven sizes, and a single buffer keeps
/// a whole page resident. Blocks of up to 128 KiB share pages of 512 KiB instead, and a larger one is freed by itself.
const MIMALLOC_SOURCE: &str = r#"
#define _DEFAULT_SOURCE
#define MI_ENABLE_LARGE_PAGES 0
#include "mimalloc.h"
#include "mimalloc/types.h"
#undef MI_MEDIUM_MAX_OBJ_SIZE
#define MI_MEDIUM_MAX_OBJ_SIZE (MI_MEDIUM_PAGE_SIZE / 4)
#include "../src/static.c"
"#;

/// mimalloc reuses the blocks that other threads free in a full page only once an eighth of it is free. Snapshots and
/// scripts leave overwritten values to other threads, so a node would slowly grow by an eighth.
///
/// It also hands out all free blocks of a page before it reuses one, so the next block has usually left the CPU's
/// cache, and reading its link stalls. The second change fetches that block during the allocation before.
fn patch_mimalloc(out_dir: &Path) -> Result<()> {
    const POP: &str = "page->free = mi_block_next(page, block);";
    let include_dir = env::var("DEP_MIMALLOC_INCLUDE_DIR")?;
    let configured = out_dir.join("mimalloc.c");
    fs::write(&configured, MIMALLOC_SOURCE)?;
    let source = compiler()
        .file(configured)
        .include(include_dir)
        .flags([
            "-DMI_DEBUG=0",
            "-DMI_BUILD_RELEASE",
            "-DNDEBUG",
            "-Wno-error=date-time",
        ])
        .try_expand()?;
    let patched = out_dir.join("mimalloc.i");
    let source = replace(&source, "page->reserved / 8U", "page->reserved / 64U")?;
    let prefetching = format!("{POP} __builtin_prefetch(page->free, 1);");
    fs::write(&patched, replace(source.as_bytes(), POP, &prefetching)?)?;
    Ok(compiler()
        .file(patched)
        .flag("-ftls-model=initial-exec")
        .try_compile("mimalloc_patched")?)
}

/// Lua 5.1 hashes fewer than 32 bytes of a string, so the jobs of a backlog collide, and reading them takes quadratic
/// time. The patch hashes every byte. Up to 256 bytes, the result is that of Redis 7, and with it the order of `pairs`.
fn patch_lua(out_dir: &Path) -> Result<()> {
    const HASH_ALL: &str = "size_t step = 1;
        extern unsigned int raftline_hash_long_string(const char *, size_t);
        if (l > 256) { h = raftline_hash_long_string(str, l); step = l; }";
    let source = preprocessed_lua(&out_dir.join("lua"), "lstring.i")?;
    let patched = out_dir.join("lstring.i");
    fs::write(&patched, replace(&source, "size_t step = (l>>5)+1;", HASH_ALL)?)?;
    Ok(compiler().file(patched).try_compile("lua_patched")?)
}

/// `lua-src` does not expose its sources, so this builds them and reads an intermediate file of the compiler.
#[allow(unsafe_code)]
fn preprocessed_lua(directory: &Path, name: &str) -> Result<Vec<u8>> {
    let flags = env::var("CFLAGS").unwrap_or_default();
    // SAFETY: no other thread uses the environment.
    let set_flags = |flags: &str| unsafe { env::set_var("CFLAGS", flags) };
    // Some compiler caches recognize only the first form.
    set_flags(&format!("{flags} -save-temps -save-temps=obj"));
    let built = lua_src::Build::new()
        .out_dir(directory)
        .opt_level("0")
        .debug(false)
        .try_build(lua_src::Lua51)?;
    set_flags(&flags);
    let mut files = fs::read_dir(built.lib_dir())?.flatten();
    let file = files.find(|file| file.file_name().to_string_lossy().ends_with(name));
    let source = fs::read(
        file.ok_or("the C compiler ignores -save-temps=obj; use GCC or Clang")?
            .path(),
    )?;
    fs::remove_dir_all(directory)?;
    Ok(source)
}

/// Fails unless `old` occurs once. Cargo.toml pins both libraries, so only a deliberate upgrade can cause that.
fn replace(source: &[u8], old: &str, new: &str) -> Result<String> {
    let source = String::from_utf8_lossy(source);
    match source.matches(old).count() {
        1 => Ok(source.replace(old, new)),
        count => Err(format!("a patch does not apply: found `{old}` {count} times, expected once").into()),
    }
}

fn compiler() -> cc::Build {
    let mut build = cc::Build::new();
    build
        .opt_level(3)
        .debug(false)
        .warnings(false)
        .cargo_metadata(false);
    build
}

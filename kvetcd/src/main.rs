//! `kvetcd`: the gateway for etcd's clients, as a program. All of it is in the library.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of `mi_option_arena_reserve`: how much address space mimalloc reserves at once.
const ARENA_RESERVE: c_int = 23;
/// The default is 1 GiB. If `ulimit -d` or `-v` forbids that, mimalloc maps each page by itself,
/// and reaches the limit with less than half of it in use.
const ARENA_KIB: c_long = 32 << 10;

// SAFETY: this is the declaration in mimalloc.h. The function only stores a number, and ignores an
// option that it does not know.
#[expect(unsafe_code, reason = "the crate `mimalloc` has no interface for its options")]
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
}

fn main() -> std::process::ExitCode {
    mi_option_set(ARENA_RESERVE, ARENA_KIB);
    kvetcd::main()
}

//! `kvetcd`: the gateway for etcd's clients, as a program. All of it is in the library.

use std::ffi::c_long;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How much address space mimalloc reserves at once.
///
/// The default is 1 GiB. If `ulimit -d` or `-v` forbids that, mimalloc maps each page by itself,
/// and reaches the limit with less than half of it in use.
const ARENA_KIB: c_long = 32 << 10;

fn main() -> std::process::ExitCode {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, ARENA_KIB);
    kvetcd::main()
}

//! The program `chaos`. All code is in the library.

/// A simulated second makes some 5000 allocations; with glibc's allocator they took a seventh of
/// all instructions.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    chaos::main()
}

//! The program `chaos`. All code is in the library.

/// The global allocator, chosen for the simulator's speed. A simulated second makes some 5000
/// allocations, which take a seventh of all instructions with glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    chaos::main()
}

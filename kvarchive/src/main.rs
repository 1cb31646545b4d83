//! The program `kvarchive`, which backs up a cluster continuously. Its code is in the library.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    kvarchive::main()
}

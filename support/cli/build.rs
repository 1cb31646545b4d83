//! Stops a build for another system than Linux with one sentence, instead of many errors about
//! missing system calls. Every program depends on this crate.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=kvraft runs only on Linux, so build it in a Linux container, a virtual \
             machine or WSL 2."
        );
    }
}

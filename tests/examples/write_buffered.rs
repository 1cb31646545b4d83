//! `write_buffered ENDPOINTS PREFIX TTL_MS`: for each line of its input, adds one to the numbers
//! under `a` and `b` in one buffered transaction, and prints `done`, or `lost` if earlier ones were
//! lost. After a line `stop` it stops itself with SIGSTOP before it prints, with the transaction in
//! its buffer.

use std::time::Duration;

use clerk::{CacheOptions, Clerk, ClerkError, Options};
use nix::sys::signal::{Signal, raise};

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, prefix, ttl_ms] = args.as_slice() else {
        panic!("usage: write_buffered ENDPOINTS PREFIX TTL_MS")
    };
    let clerk = Clerk::new(endpoints.split(','), Options::default()).expect("valid endpoints");
    let ttl = Duration::from_millis(ttl_ms.parse().expect("a number"));
    let buffered = clerk
        .buffered(&**prefix, CacheOptions::default().with_ttl(ttl))
        .expect("a thread can be started");
    for line in std::io::stdin().lines() {
        let outcome = buffered.transaction(|keys| -> Result<(), ClerkError> {
            for key in ["a", "b"].map(|name| format!("{prefix}{name}")) {
                let number = keys.get(&*key)?.map_or(0, |value| {
                    String::from_utf8_lossy(&value).parse::<u64>().expect("a number")
                });
                keys.put(&*key, (number + 1).to_string());
            }
            Ok(())
        });
        if line.expect("input can be read") == "stop" {
            raise(Signal::SIGSTOP).expect("a signal");
        }
        match outcome {
            Ok(()) => println!("done"),
            Err(ClerkError::BufferLost { .. }) => println!("lost"),
            Err(error) => panic!("{error}"),
        }
    }
}

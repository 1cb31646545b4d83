//! `read_cached ENDPOINTS KEY TTL_MS`: for each line of its input, reads the key through a cache
//! and prints where the value came from, and the value. Tests pause it.

use std::time::Duration;

use clerk::{CacheOptions, Clerk, Options};

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, key, ttl_ms] = args.as_slice() else {
        panic!("usage: read_cached ENDPOINTS KEY TTL_MS")
    };
    let clerk = Clerk::new(endpoints.split(','), Options::default()).expect("valid endpoints");
    let ttl = Duration::from_millis(ttl_ms.parse().expect("a number"));
    let cached = clerk
        .cached(&**key, CacheOptions::default().with_ttl(ttl))
        .expect("a thread can be started");
    for line in std::io::stdin().lines() {
        line.expect("input can be read");
        let misses = cached.misses();
        let value =
            cached.get(key).expect("the cluster serves").record.expect("the key exists").value;
        let source = if cached.misses() == misses { "memory" } else { "cluster" };
        println!("{source} {}", String::from_utf8_lossy(&value));
    }
}

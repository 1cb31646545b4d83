//! Three candidates lead one after the other. The argument names the nodes.

use std::thread;
use std::time::Duration;

use clerk::{Clerk, ClerkError, Options};

fn main() -> Result<(), ClerkError> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7117".into());
    let clerk = &Clerk::new(endpoints.split(','), Options::default())?;
    thread::scope(|scope| {
        let candidates =
            ["alice", "bob", "carol"].map(|name| scope.spawn(move || campaign(clerk, name)));
        candidates
            .into_iter()
            .try_for_each(|candidate| candidate.join().expect("it does not panic"))
    })
}

fn campaign(clerk: &Clerk, name: &str) -> Result<(), ClerkError> {
    let guard = clerk.lock("election/leader").acquire(Duration::MAX)?;
    println!("{name} leads");
    for step in 1..=3 {
        // This fails if the process was paused, and another leads by now.
        clerk.transaction(|keys| {
            keys.require(&guard);
            keys.put("election/progress", format!("{name}, step {step}"));
            Ok(())
        })?;
        if guard.wait_lost(Duration::from_millis(50)) {
            return Err(ClerkError::LockLost);
        }
    }
    println!("{name} resigns");
    Ok(())
}

//! Measures the cost and the gain of a cache: `cargo run --release -p kvraft-clerk --example cached
//! -- 127.0.0.1:7117`. It writes 1,000 keys that begin with `example/`.

use std::collections::HashMap;
use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use clerk::{CacheOptions, Cached, Clerk, ClerkError, Options};

const KEYS: usize = 1_000;
const TIME: Duration = Duration::from_secs(2);
/// The number of writes in each measurement of latency.
const WRITES: usize = 30;
/// The pause before each measured write. Caches of keys that are written more often wait longer
/// before they reserve those keys in the cluster again.
const BETWEEN_WRITES: Duration = Duration::from_millis(200);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).ok_or("name the nodes: 127.0.0.1:7117,...")?;
    let clerk = Clerk::new(endpoints.split(','), Options::default())?;
    let keys: Vec<String> = (0..KEYS).map(|key| format!("example/{key:04}")).collect();
    for key in &keys {
        clerk.put(key.as_str(), [b'.'; 256])?;
    }
    let cached = clerk.cached("example/", CacheOptions::default())?;
    let get = |key: &str| {
        assert!(cached.get(key).is_ok_and(|reading| reading.record.is_some()), "{key} exists")
    };
    // A reference, not a lower bound. It takes turns with the cache, so it shows how fast the
    // machine is meanwhile.
    let map: HashMap<&str, Vec<u8>> =
        keys.iter().map(|key| (key.as_str(), vec![b'.'; 256])).collect();
    let bare_get = |key: &str| drop(black_box((Instant::now(), map[key].clone())));
    let (real, bare): (Vec<_>, Vec<_>) =
        repeat(|| (pass(&keys, get), pass(&keys, bare_get))).into_iter().unzip();
    println!(
        "a read by one thread: median {:?}; a clock, a HashMap and a copy, without kvraft: {:?}",
        median(real),
        median(bare)
    );
    let passes: usize = thread::scope(|scope| {
        let threads = [(); 2].map(|()| scope.spawn(|| repeat(|| pass(&keys, get)).len()));
        threads.into_iter().map(|thread| thread.join().expect("reading does not panic")).sum()
    });
    println!(
        "reads by two threads: {:.1} million per second",
        (passes * KEYS) as f64 / 1e6 / TIME.as_secs_f64()
    );
    println!("{} of them asked the cluster", cached.misses());
    drop(cached);
    for count in [10, 100] {
        let caches = (0..count)
            .map(|_| clerk.cached("example/", CacheOptions::default()))
            .collect::<Result<Vec<_>, _>>()?;
        let mut plain = Vec::new();
        let mut waiting = Vec::new();
        for _ in 0..WRITES {
            // sleeps because these are keys that are read more often than written
            thread::sleep(BETWEEN_WRITES);
            caches.iter().try_for_each(|cached| wait_until_cached(cached, &keys[0]))?;
            for (key, times) in [("other", &mut plain), (keys[0].as_str(), &mut waiting)] {
                let began = Instant::now();
                clerk.put(key, [b'.'; 256])?;
                times.push(began.elapsed());
            }
        }
        println!(
            "a write: median {:?}; of a key in {count} caches: {:?}",
            median(plain),
            median(waiting)
        );
        drop(caches);
        println!(
            "one byte to each of {count} threads and back, without kvraft: {:?}",
            bare_round(count)?
        );
    }
    Ok(())
}

/// Returns the time of a TCP round trip to `count` idle clients: a lower bound for the extra delay
/// of a write of a cached key.
fn bare_round(count: usize) -> io::Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut sockets = Vec::new();
    for _ in 0..count {
        sockets.push(TcpStream::connect(listener.local_addr()?)?);
        let (mut echo, _) = listener.accept()?;
        thread::spawn(move || {
            while echo.read_exact(&mut [0]).and_then(|()| echo.write_all(&[0])).is_ok() {}
        });
    }
    let mut times = Vec::new();
    for _ in 0..WRITES {
        // sleeps because the caches, too, are idle before each write
        thread::sleep(BETWEEN_WRITES);
        let began = Instant::now();
        sockets.iter_mut().try_for_each(|socket| socket.write_all(&[0]))?;
        sockets.iter_mut().try_for_each(|socket| socket.read_exact(&mut [0]))?;
        times.push(began.elapsed());
    }
    Ok(median(times))
}

/// Reads all keys once, and returns the time per key.
fn pass(keys: &[String], get: impl Fn(&str)) -> Duration {
    let began = Instant::now();
    for key in keys {
        get(key);
    }
    began.elapsed().div_f64(keys.len() as f64)
}

/// Repeats a measurement for [`TIME`].
fn repeat<T>(measure: impl Fn() -> T) -> Vec<T> {
    let began = Instant::now();
    std::iter::repeat_with(measure).take_while(|_| began.elapsed() < TIME).collect()
}

fn wait_until_cached(cached: &Cached, key: &str) -> Result<(), ClerkError> {
    loop {
        let misses = cached.misses();
        cached.get(key)?;
        if cached.misses() == misses {
            return Ok(());
        }
    }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

//! Puts a cluster under a heavy load of small or large writes: the term must not change, and small
//! reads of another client must succeed.

use std::time::{Duration, Instant};

use tests::wait::let_pass;

use crate::bench::Bench;

pub(crate) fn run(clients: usize, value_len: usize, seconds: u64) -> bool {
    let cluster = crate::cluster();
    let reader = cluster.clerk();
    let mut longest = Duration::ZERO;
    reader.put("probe", "1").expect("a put");
    let args = format!(
        "--clients={clients} --keys={clients} --value-size={value_len} --seconds={seconds}"
    );
    let mut bench = Bench::start(&cluster, &args);
    while bench.is_running() {
        let start = Instant::now();
        assert_eq!(reader.get("probe").expect("a read").record.expect("a value").value, b"1");
        longest = longest.max(start.elapsed());
        let_pass(Duration::from_millis(5));
    }
    println!("  the longest get meanwhile took {longest:.1?}");
    bench.finish(&cluster)
}

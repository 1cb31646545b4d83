//! Tests the `clerk` library and its examples against real clusters.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

use clerk::{
    AsyncClerk, CacheOptions, ClerkError, Condition, LeaseId, Options, Range, Transaction, Update,
    WatchOptions,
};
use futures_core::Stream as _;
use tests::wait::{WAIT_MAX, let_pass, repeat};
use tests::{Cluster, CommandOutput, programs, wait_until};

const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(50);

type Done = Result<(), ClerkError>;

/// Runs an async test as a tokio task, which also proves that its futures are `Send`.
fn on_tokio<F: Future<Output = Done> + Send + 'static>(
    cluster: &Cluster,
    test: impl FnOnce(AsyncClerk) -> F,
) -> Done {
    let clerk =
        AsyncClerk::new(cluster.endpoints().split(','), Options::default().with_timeout(WAIT_MAX))?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(runtime.spawn(test(clerk))).expect("it does not panic")
}

#[test]
fn a_write_that_has_no_effect_returns_a_specific_error() -> Done {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let lease = clerk.lease(HOUR)?;
    let id = lease.id();
    let stored = clerk.put_leased("k", "text", &lease)?;
    assert!(matches!(
        clerk.cas("k", Condition::Absent, ""),
        Err(ClerkError::NotSwapped { version }) if version == stored.version
    ));
    assert!(matches!(clerk.incr("k", 1), Err(ClerkError::NotANumber)));
    drop(lease);
    assert!(matches!(clerk.put_leased("k", "v", id), Err(ClerkError::LeaseNotFound)));
    assert!(matches!(
        clerk.transaction(|keys| keys.get("k").map(|_| keys.put_leased("k", "v", id))),
        Err(ClerkError::LeaseNotFound)
    ));
    assert!(matches!(clerk.keep_lease(id), Err(ClerkError::LeaseNotFound)));
    assert!(matches!(clerk.delete("k"), Err(ClerkError::KeyNotFound)));
    assert_eq!(clerk.incr("k", i64::MAX)?.value, i64::MAX);
    assert!(matches!(clerk.incr("k", 1), Err(ClerkError::Overflow)));
    Ok(())
}

#[test]
fn a_transaction_that_requires_a_lost_lock_writes_nothing() -> Done {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let guard = clerk.lock("l").ttl(HOUR).acquire(Duration::ZERO)?;
    assert!(matches!(clerk.lock("l").ttl(HOUR).acquire(MOMENT), Err(ClerkError::LockHeld)));
    assert_eq!(clerk.locks("")?.len(), 1, "the second request has left the queue");
    let write = |keys: &mut Transaction<'_>| {
        keys.require(&guard);
        keys.put("k", "v");
        Ok(())
    };
    clerk.transaction(write)?;
    clerk.revoke_lease(LeaseId::granted_at(guard.token()))?;
    assert!(matches!(clerk.transaction(write), Err(ClerkError::LockLost)));
    let buffered = clerk.buffered("k", CacheOptions::default())?;
    for _ in 0..20 {
        assert!(matches!(buffered.transaction(write), Err(ClerkError::LockLost)));
        assert_eq!(buffered.get("k")?.record.map(|value| value.version), Some(1));
    }
    Ok(())
}

#[test]
fn lock_and_lease_guards_renew_despite_many_watches_and_report_expiry() -> Done {
    let mut cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let ttl = Duration::from_secs(2);
    let since = Some(clerk.put("k", "")?.position);
    let (lock, lease) = repeat("the guards outlast their TTL", || {
        let lock = clerk.lock("l").ttl(ttl).acquire(WAIT_MAX)?;
        let lease = clerk.lease(ttl)?;
        for _ in 0..200 {
            clerk.watch(WatchOptions::default().with_since(since)).next_within(Duration::ZERO)?;
        }
        let_pass(2 * ttl);
        if lock.is_held() && lease.is_held() {
            Ok((lock, lease))
        } else {
            Err(ClerkError::LockLost)
        }
    });
    cluster.pause(0);
    assert!(lock.wait_lost(WAIT_MAX) && lease.wait_lost(WAIT_MAX) && !lock.is_held());
    cluster.resume(0);
    Ok(())
}

#[test]
fn resuming_a_write_of_unknown_outcome_applies_it_exactly_once() -> Done {
    let mut cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    clerk.incr("k", 1)?;
    cluster.pause(0);
    let error = clerk.with_timeout(MOMENT).incr("k", 1).expect_err("no node answers");
    cluster.resume(0);
    clerk.settle(error.resume().expect("it was sent"))?;
    assert_eq!(clerk.incr("k", 1)?.value, 3);
    Ok(())
}

#[test]
fn a_paged_scan_does_not_see_writes_made_while_iterating() -> Done {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let _lease = clerk.lease(HOUR)?; // so that the scan is not on the first connection
    for key in 1..=5 {
        clerk.put([key], vec![0; 200_000])?;
    }
    for item in clerk.scan(Range::default())? {
        clerk.put([item?.key[0] + 5], "")?;
    }
    assert_eq!(clerk.delete_prefix("")?.count, 10);
    Ok(())
}

#[test]
fn writes_of_many_async_tasks_apply_once_although_the_leader_is_killed() -> Done {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let process = nix::unistd::Pid::from_raw(cluster.pid(leader).cast_signed());
    on_tokio(&cluster, |clerk| async move {
        let tasks: Vec<_> = vec![clerk; 2000]
            .into_iter()
            .map(|clerk| tokio::spawn(async move { clerk.incr("k", 1).await }))
            .collect();
        let mut sums = BTreeSet::new();
        for task in tasks {
            sums.insert(task.await.expect("it does not panic")?.value);
            if sums.len() == 1 {
                nix::sys::signal::kill(process, nix::sys::signal::SIGKILL).expect("it runs");
            }
        }
        assert!(sums.into_iter().eq(1..=2000));
        Ok(())
    })?;
    cluster.wait_end(leader);
    Ok(())
}

#[test]
fn cancelling_a_future_loses_no_watch_update_and_leaks_no_lock() -> Done {
    let cluster = Cluster::start(1);
    on_tokio(&cluster, |clerk| async move {
        let mut watch = clerk.watch(WatchOptions::prefix("k"));
        watch.update().await?;
        assert!(tokio::time::timeout(MOMENT, watch.update()).await.is_err());
        clerk.put("k", "v").await?;
        let update = std::future::poll_fn(|context| Pin::new(&mut watch).poll_next(context)).await;
        assert!(matches!(update, Some(Ok(Update::Changes { changes, .. })) if changes.len() == 1));

        let request = clerk.lock("l").ttl(HOUR);
        let guard = request.clone().acquire(Duration::ZERO).await?;
        for wait in [Duration::ZERO, MOMENT] {
            assert!(tokio::time::timeout(wait, request.clone().acquire(HOUR)).await.is_err());
        }
        drop(guard);
        request.acquire(WAIT_MAX).await?.release_async().await?;
        wait_until("no claim is left", WAIT_MAX, || {
            clerk.blocking().locks("").is_ok_and(|claims| claims.is_empty())
        });
        Ok(())
    })
}

#[test]
fn the_example_programs_of_the_client_print_the_expected_output() {
    let run = |name: &str| -> Vec<String> {
        let program = programs::example(name);
        let ran = CommandOutput::until(0, &[], &[1], || {
            let cluster = Cluster::start(1);
            let mut command = programs::command(&program);
            command.arg(cluster.endpoints());
            CommandOutput::run(command, b"")
        });
        String::from_utf8_lossy(&ran.stdout).lines().map(str::to_owned).collect()
    };
    assert_eq!(
        run("configuration"),
        ["db1:5432", "db2:6432", "db3:7432"].map(|address| format!("connecting to {address}"))
    );
    let terms = run("election");
    assert!(
        terms.len() == 6
            && terms.chunks(2).all(|term| term[0].replace("leads", "resigns") == term[1]),
        "{terms:?}"
    );
    let mut results = run("queue");
    results.sort();
    assert_eq!(results, ["BLACK", "BLUE", "CYAN", "GREEN", "RED"]);
}

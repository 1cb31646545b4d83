//! A test client that puts a new key with each write, and so knows which keys a backup of any
//! position must have.

use clerk::Clerk;
use tests::Cluster;

use crate::facts::{Backup, Facts, Item};

pub(crate) struct Writer {
    clerk: Clerk,
    /// The position of each write. Write N has put `value N.` under `keyN`.
    pub(crate) positions: Vec<u64>,
}

impl Writer {
    pub(crate) fn new(cluster: &Cluster) -> Writer {
        Writer { clerk: cluster.clerk(), positions: Vec::new() }
    }

    /// Puts the next key (`key0`, `key1` and so on), and returns the position of the write.
    pub(crate) fn write(&mut self) -> u64 {
        let number = self.positions.len();
        let stored = self.clerk.put(format!("key{number}"), format!("value {number}.")).unwrap();
        self.positions.push(stored.position.0);
        stored.position.0
    }

    /// Checks that a backup has exactly the keys of the first `count` writes, and that its position
    /// agrees. Ignores the key `filler`, which [`Writer::fill`] writes.
    #[track_caller]
    pub(crate) fn expect_first(&self, count: usize, backup: &Backup) {
        let fact = |number| (Item::Key(format!("key{number}")), format!("value {number}."));
        let mut keys = backup.keys();
        keys.remove(&Item::Key("filler".to_owned()));
        assert_eq!(keys, (0..count).map(fact).collect::<Facts>());
        assert_eq!(self.positions.partition_point(|it| *it <= backup.position), count);
    }

    #[track_caller]
    pub(crate) fn expect_all(&self, backup: &Backup) {
        self.expect_first(self.positions.len(), backup);
    }

    /// Overwrites the key `filler` with `len` random bytes, and returns the position of the write.
    pub(crate) fn fill(&self, len: usize) -> u64 {
        let mut value = vec![0; len];
        fastrand::Rng::new().fill(&mut value);
        self.clerk.put("filler", value).unwrap().position.0
    }
}

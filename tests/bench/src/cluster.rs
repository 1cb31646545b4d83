//! A running store of any kind. Dropping it kills its processes and removes its data.

use anyhow::Result;

use crate::etcd::{self, Etcd};
use crate::gateway::Gateway;
use crate::kvraft::Kvraft;
use crate::load::{Figures, Plan};
use crate::point::{Operation, Point};
use crate::redis::Redis;

pub(crate) enum Cluster {
    Kvraft(Kvraft),
    Gateway(Gateway),
    Etcd(Etcd),
    Redis(Redis),
}

impl Cluster {
    /// Redis has no single command that checks and writes several keys, unless it runs a script.
    pub(crate) fn supports(&self, operation: Operation) -> bool {
        !matches!((self, operation), (Cluster::Redis(_), Operation::Transaction))
    }

    pub(crate) async fn run(&self, point: Point, plan: Plan) -> Result<Figures> {
        match self {
            Cluster::Kvraft(kvraft) => kvraft.run(point, plan).await,
            Cluster::Gateway(gateway) => etcd::run_at(gateway.ready().await?, point, plan).await,
            Cluster::Etcd(etcd) => etcd.run(point, plan).await,
            Cluster::Redis(redis) => redis.run(point, plan).await,
        }
    }
}

//! Lists that come in several replies.

use raft::Index;
use wire::{LeaseStatus, LockClaim};

use crate::answer::Answer;
use crate::ask::Ask;
use crate::error::ClerkError;
use crate::listed::Listed;

pub(crate) async fn leases<F: Future<Output = Result<Answer, ClerkError>>>(
    mut call: impl FnMut(Ask) -> F,
) -> Result<Vec<Listed<LeaseStatus>>, ClerkError> {
    let mut all: Vec<Listed<LeaseStatus>> = Vec::new();
    loop {
        let after = all.last().map_or(0, |last| last.lease.0.get());
        let Answer::Leases { leases, last } = call(Ask::Leases { after }).await? else { unreachable!("the core answers what was asked") };
        all.extend(leases);
        if last {
            return Ok(all);
        }
    }
}

pub(crate) async fn locks<F: Future<Output = Result<Answer, ClerkError>>>(
    prefix: &[u8],
    mut call: impl FnMut(Ask) -> F,
) -> Result<Vec<Listed<LockClaim>>, ClerkError> {
    let (mut all, mut from, mut after) = (Vec::<Listed<LockClaim>>::new(), prefix.to_vec(), Index(0));
    loop {
        let Answer::Locks { claims, last } = call(Ask::Locks { from, after }).await? else {
            unreachable!("the core answers what was asked")
        };
        let Some(end) = claims.last().filter(|end| !last && end.name.starts_with(prefix)) else {
            all.extend(claims.into_iter().filter(|claim| claim.name.starts_with(prefix)));
            return Ok(all);
        };
        (from, after) = (end.name.clone(), end.token);
        all.extend(claims);
    }
}

//! What is known of the cluster that was lost.

use crate::checks::Checker;
use crate::checks::ledger::Ledger;

/// See the [module](self).
pub(crate) struct Former {
    pub(crate) checker: Checker,
    pub(crate) ledger: Ledger,
}

//! The ways to judge a recording; `check` tries them in order.

pub(crate) mod append; // keys that are only appended to
pub(crate) mod mixed; // keys that are put and appended to
pub(crate) mod order; // compares an order with the clock
pub(crate) mod place; // inserts writes of unknown outcome into a given order
pub(crate) mod register; // keys that are only put
pub(crate) mod search; // the search for an order
pub(crate) mod sources; // reads whose value no write can have supplied
pub(crate) mod torn; // reads that show a part of a transaction
pub(crate) mod versions; // checks versions
pub(crate) mod visible; // the values that answers could reveal
pub(crate) mod witness; // checks the order given by the positions

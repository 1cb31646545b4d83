//! Tests of what holds while nodes fail.

mod acknowledged; // no acknowledged write is lost or done twice, whichever node is killed
mod apply_trace; // `--apply-trace`
mod diverged; // a node with a different state stops
mod paused; // a leader that was paused returns no stale value
mod peer_traffic; // bytes between nodes
mod quorum; // without a majority no write is acknowledged; a wiped disk is refused
mod random_kills; // random kills and pauses under load
mod reconnected; // a restarted follower does not wait for the next heartbeat

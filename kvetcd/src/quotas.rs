//! Divides the memory that the gateway may use among everything that grows with its clients.

use anyhow::{Result, ensure};
use bytesize::ByteSize;

use crate::limits::{
    BUFFER_BYTES_DEFAULT_MAX, CONNECTION_BYTES, CONNECTIONS_MAX, FEED_PAGES_BYTES_MAX, FIXED_BYTES,
    MEMORY_BYTES_MIN, OPEN_BYTES_MAX, OVERSIZE_BYTES_MAX, TOKEN_BYTES, TOKENS_MAX,
};

/// The limits that follow from the gateway's memory. By default their parts add up to all of it
/// but `FIXED_BYTES`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quotas {
    /// The memory for the requests, replies and watchers of all users.
    pub(crate) buffer_bytes: usize,
    /// The memory for the one reply that may exceed its part of `buffer_bytes`.
    pub(crate) oversize_reply_bytes: usize,
    /// The memory for the one batch of events that may exceed its part of `buffer_bytes`.
    pub(crate) oversize_events_bytes: usize,
    /// The memory for all calls that need no credentials.
    pub(crate) open_bytes: usize,
    /// The memory for the replies to all pending polls for watch events.
    pub(crate) feed_pages_bytes: u32,
    pub(crate) connections: usize,
    pub(crate) tokens: usize,
}

impl Quotas {
    /// Divides `memory_bytes`. `buffer_bytes` is `--max-buffer-bytes`, of which no more than half
    /// of the memory is granted. Fails if the memory is less than a gateway needs.
    pub(crate) fn new(memory_bytes: u64, buffer_bytes: Option<usize>) -> Result<Quotas> {
        ensure!(
            MEMORY_BYTES_MIN <= memory_bytes,
            "a gateway needs {} of memory, but this process may use only {}: raise its limit",
            ByteSize(MEMORY_BYTES_MIN),
            ByteSize(memory_bytes)
        );
        let all = usize::try_from(memory_bytes).unwrap_or(usize::MAX) - FIXED_BYTES;
        Ok(Quotas {
            buffer_bytes: match buffer_bytes {
                Some(given) => given.min(all / 2),
                None => BUFFER_BYTES_DEFAULT_MAX.min(all / 4),
            },
            oversize_reply_bytes: OVERSIZE_BYTES_MAX.min(all / 4),
            oversize_events_bytes: OVERSIZE_BYTES_MAX.min(all / 8),
            open_bytes: OPEN_BYTES_MAX.min(all / 32),
            feed_pages_bytes: FEED_PAGES_BYTES_MAX.min((all / 32).try_into().unwrap_or(u32::MAX)),
            connections: CONNECTIONS_MAX.min(all / 4 / CONNECTION_BYTES),
            tokens: TOKENS_MAX.min(all / 16 / TOKEN_BYTES),
        })
    }
}

impl std::fmt::Display for Quotas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Quotas { connections, tokens, .. } = self;
        let buffers = ByteSize(self.buffer_bytes as u64);
        let reply = ByteSize(self.oversize_reply_bytes as u64);
        write!(
            f,
            "the memory allows {connections} connections, {tokens} tokens, {buffers} of buffers, \
             and replies of {reply}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_default_quotas_together_fit_into_the_memory() {
        for memory_bytes in [128 << 20, 256 << 20, 1 << 30, 1 << 40] {
            let quotas = Quotas::new(memory_bytes, None).unwrap();
            let parts = [
                FIXED_BYTES,
                quotas.buffer_bytes,
                quotas.oversize_reply_bytes,
                quotas.oversize_events_bytes,
                quotas.open_bytes,
                quotas.feed_pages_bytes as usize,
                quotas.connections * CONNECTION_BYTES,
                quotas.tokens * TOKEN_BYTES,
            ];
            assert!(parts.iter().sum::<usize>() as u64 <= memory_bytes, "{quotas:?}");
        }
    }

    #[test]
    fn a_gateway_refuses_too_little_memory_and_grants_its_buffers_half_at_most() {
        assert!(Quotas::new(MEMORY_BYTES_MIN - 1, None).is_err());
        assert!(Quotas::new(1 << 30, Some(1 << 30)).unwrap().buffer_bytes < 1 << 29);
    }
}

//! Sends log lines to systemd's journal with fields, so that `journalctl KVRAFT_ROLE=leader` finds
//! them. The format is that of <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>: a datagram of lines
//! `FIELD=value`.

use std::os::unix::net::UnixDatagram;

use serde::Serialize;

/// The name, role and term of the node, with which each log line is labelled.
#[derive(Default, Serialize)]
pub(crate) struct LogFields {
    pub(crate) node: String,
    pub(crate) role: String,
    pub(crate) term: u64,
}

pub(crate) struct Journal(UnixDatagram);

impl Journal {
    /// Connects to the journal. Returns `None` if systemd has not started this process, or cannot
    /// be reached.
    pub(crate) fn connect() -> Option<Journal> {
        let started = std::env::var("SYSTEMD_EXEC_PID").ok()?;
        let socket =
            UnixDatagram::unbound().ok().filter(|_| started == std::process::id().to_string())?;
        socket
            .connect("/run/systemd/journal/socket")
            .and_then(|()| socket.set_nonblocking(true))
            .ok()?;
        Some(Journal(socket))
    }

    /// Sends a log line without blocking, and returns whether the journal has accepted it. The
    /// message must be one line.
    pub(crate) fn send(&self, priority: u8, fields: &LogFields, message: &str) -> bool {
        let LogFields { node, role, term } = fields;
        let text = format!(
            "MESSAGE={node} {role} t{term}: \
             {message}\nPRIORITY={priority}\nSYSLOG_IDENTIFIER=kvnode\nKVRAFT_NODE={node}\
             \nKVRAFT_ROLE={role}\nKVRAFT_TERM={term}\n"
        );
        self.0.send(text.as_bytes()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_entry_has_node_role_and_term_as_fields_and_sending_never_blocks() {
        let (journal, reader) = UnixDatagram::pair().unwrap();
        journal.set_nonblocking(true).unwrap();
        let journal = Journal(journal);
        let fields = LogFields { node: "n2".to_owned(), role: "leader".to_owned(), term: 3 };
        assert!(journal.send(6, &fields, "elected"));
        let mut datagram = [0; 1024];
        let len = reader.recv(&mut datagram).unwrap();
        let expected = "MESSAGE=n2 leader t3: \
                        elected\nPRIORITY=6\nSYSLOG_IDENTIFIER=kvnode\nKVRAFT_NODE=n2\
                        \nKVRAFT_ROLE=leader\nKVRAFT_TERM=3\n";
        assert_eq!(std::str::from_utf8(&datagram[..len]), Ok(expected));
        while journal.send(6, &fields, "nobody reads this") {}
    }
}

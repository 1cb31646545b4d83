//! What a node writes for operators: log lines, the audit log and the apply trace.

pub(crate) mod apply_trace; // `--apply-trace`
pub(crate) mod audit_log; // `--audit-log`
pub(crate) mod journal; // log lines for systemd, with fields
pub(crate) mod logging; // log lines on stderr

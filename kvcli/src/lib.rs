//! The command line of kvraft: `commands` has what each command does. Its client is the crate `clerk`.

mod backups; // `kvcli backup`
mod bench; // measures a cluster under load
mod byte_order_mark;
mod calls; // progress messages and Ctrl-C during a call
mod cli; // the command line
mod commands; // implements the commands
mod demo; // three nodes to try, with a killed leader
mod doctor; // `kvcli doctor`
mod escape; // escapes bytes for a terminal
mod exit; // exit codes
mod failure; // errors and their texts
mod habits; // hints for commands of other tools
mod holder; // who holds a lease or a claim
mod interrupts; // Ctrl-C and other signals
mod json; // the JSON output for scripts
mod leases; // `kvcli lease`
mod levels; // `kvcli cluster`
mod line_reader; // reads lines on another thread
mod lines; // the format of dumps
mod load; // `kvcli load`
mod locks; // `kvcli lock`
mod members; // `kvcli member` and `transfer-leader`
mod output; // results in every output mode
mod parse; // refuses options in place of values
mod prefixes; // `delete --prefix`
mod program; // the main function
mod scans; // `scan` and `dump`
mod settings; // options and environment variables
mod shared_clerk; // one clerk for many commands
mod shell; // `kvcli shell`
mod supervisor; // controls the processes of a command
mod terminal; // size and colours of the terminal
mod tls_files; // `--tls-ca`, `--token-file` and the like
mod transactions; // `kvcli txn`
mod users; // `kvcli user`
mod value; // reads values from arguments, files and pipes
mod watch; // `kvcli watch`
mod watch_status; // `status --watch`

pub use program::{definition, main};

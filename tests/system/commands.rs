//! Tests of the command lines, and the commands that the guides show.

mod bad_input; // invalid input is reported, and nothing is lost
mod bench; // `kvcli bench`, also during a failover
mod command_line; // wrong command lines
mod completion; // the Tab key in bash and zsh
mod doctor; // `kvcli doctor`
mod edit; // `kvcli edit`
mod exit_codes; // every exit code
mod load_resumed; // a load is resumed while its earlier writes may still arrive
mod pages; // manual pages and completions
mod push; // `kvcli push`
pub(crate) mod readme; // the commands of the README
mod recipes; // the scripts of docs/guide/recipes.md
mod selecting; // conditions of a delete, one level of a scan, and patterns
mod supervisor; // the processes of `lock` and `watch --exec`
mod typed_text; // files as people save them, times, and text in messages
mod undo; // what `kvcli revert` brings back
mod watch_command; // `kvcli watch`
mod watch_into; // `kvcli watch --into`

//! Text for people and for shells: tables, and splitting and quoting of words like in `sh`.

mod json; // bytes as JSON
mod progress; // the progress of a long command
mod service; // a node that the package runs
mod table; // aligns columns
mod variables; // misspelt environment variables
pub mod words; // splits a line into words, and joins words

pub use json::text_or_base64;
pub use progress::Progress;
pub use service::Service;
pub use table::table;
pub use variables::unknown_variables;

//! The options of `kvcli load`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Args;
use text::words::quote;

#[derive(Args, Debug)]
pub(crate) struct LoadArgs {
    /// Left out, or `-`: standard input.
    pub(crate) file: Option<PathBuf>,
    /// Start at this line, as printed by an earlier load. If that load printed `finish safely with`, pass its token, too.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) from_line: u64,
    /// FILE is CSV with a header. The columns of these names have the keys and the values.
    #[arg(long, value_name = "KEY,VALUE", value_parser = parse_columns, conflicts_with = "etcd")]
    pub(crate) csv: Option<(String, String)>,
    /// FILE is the output of `etcdctl get --prefix '' -w json`.
    #[arg(long, conflicts_with = "redis")]
    pub(crate) etcd: bool,
    /// FILE is the output of `redis-cli --csv` for a list of keys and values: a key, its value, the next key, and so on.
    #[arg(long, conflicts_with = "csv")]
    pub(crate) redis: bool,
}

impl LoadArgs {
    pub(crate) fn reads_stdin(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    /// FILE and the options that say what it is, quoted for a shell, each followed by a space.
    pub(crate) fn repeat_input(&self) -> String {
        let mut words = String::new();
        if let Some((key, value)) = &self.csv {
            words += &format!("--csv={} ", quote(format!("{key},{value}").as_bytes()));
        }
        if self.etcd {
            words += "--etcd ";
        }
        if self.redis {
            words += "--redis ";
        }
        if let Some(path) = self.file.as_ref().filter(|_| !self.reads_stdin()) {
            let bytes = path.as_os_str().as_bytes();
            let here = if bytes.starts_with(b"-") { "./" } else { "" }; // so that it is not taken for an option
            words += &format!("{} ", quote(&[here.as_bytes(), bytes].concat()));
        }
        words
    }
}

fn parse_columns(text: &str) -> Result<(String, String), String> {
    let columns = text.split_once(',').filter(|(key, value)| !key.is_empty() && !value.is_empty() && !value.contains(','));
    let (key, value) = columns.ok_or("write the names of two columns: --csv id,email")?;
    Ok((key.to_owned(), value.to_owned()))
}

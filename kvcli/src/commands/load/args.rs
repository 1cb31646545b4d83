//! The options of `kvcli load`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use clerk::Namespace;
use cli::escape;
use cli::words::quote;
use text::Encoding;
use wire::limits::KEY_LEN_MAX;

use crate::input::lines::{Expiry, Pair};

#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Left out, or `-`: standard input.
    pub(crate) file: Option<PathBuf>,
    /// Start at this line, as printed by an earlier load. If that load printed
    /// `finish safely with`, pass its token, too.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub(crate) from_line: u64,
    /// FILE has a key, a tab and a value on each line, in this form. You need this option only if a
    /// line can be read in two ways.
    #[arg(long, value_name = "FORM", group = "format")]
    pub(crate) lines: Option<LineForm>,
    /// FILE is a `.env` file. A name such as `.env` or `prod.env` says so, too.
    #[arg(long, group = "format")]
    pub(crate) env: bool,
    /// FILE is one JSON object, whose nested fields become keys such as db/host. It is also
    /// recognised without this option.
    #[arg(long, group = "format")]
    pub(crate) json: bool,
    /// FILE is one YAML mapping, whose nested fields become keys such as db/host. A name that ends
    /// with `.yaml` or `.yml` says so, too.
    #[arg(long, group = "format")]
    pub(crate) yaml: bool,
    /// FILE is CSV with a header. The columns of these names have the keys and the values.
    #[arg(long, value_name = "KEY,VALUE", value_parser = parse_columns, group = "format")]
    pub(crate) csv: Option<CsvColumns>,
    /// FILE is the output of `etcdctl get --prefix '' -w json`. It is also recognised without this
    /// option.
    #[arg(long, group = "format")]
    pub(crate) etcd: bool,
    /// FILE is the output of `redis-cli --csv` for a list of keys and values: a key, its value, its
    /// PTTL, the next key, and so on.
    #[arg(long, group = "format")]
    pub(crate) redis: bool,
    /// FILE is the output of `consul kv export`. It is also recognised without this option.
    #[arg(long, group = "format")]
    pub(crate) consul: bool,
    /// The encoding of FILE, such as windows-1252. By default it is UTF-8, or UTF-16 with a byte
    /// order mark.
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub(crate) encoding: Option<&'static Encoding>,
    /// Load only the keys that begin with P.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<OsString>,
    /// Print every value that would be added or overwritten, and write nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// When keys expire whose remaining time the input lacks, as in exports of etcd and Consul: a
    /// time such as 30s, or `never`. Without this option, such keys are refused.
    #[arg(long, value_name = "TIME", value_parser = parse_lease_ttl)]
    pub(crate) lease_ttl: Option<Expiry>,
}

/// The way in which a line with a tab spells its key and value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LineForm {
    /// As they are, but without a carriage return at the end. The last line needs no line feed.
    Text,
    /// As they are, with any bytes up to the line feed, as in a dump of 0.4.0 or earlier.
    Raw,
    /// With backslash escapes, as `scan` prints them.
    Escaped,
    /// In quotes where needed, as a spreadsheet saves them.
    Quoted,
}

/// The names of the CSV columns that have the keys and the values.
#[derive(Clone, Debug)]
pub(crate) struct CsvColumns {
    pub(super) key: String,
    pub(super) value: String,
}

impl LoadArgs {
    pub(crate) fn reads_stdin(&self) -> bool {
        self.path() == "-"
    }

    pub(crate) fn path(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new("-"))
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Returns the expiry that the user has chosen for `key`, which may expire at a time that the
    /// input lacks. Fails with a message if there is no choice.
    pub(super) fn chosen_expiry(&self, key: &[u8]) -> Result<Expiry, String> {
        self.lease_ttl.ok_or_else(|| {
            format!(
                "the key {} may be meant to expire, but the input does not say when. Add \
                 --lease-ttl TIME to let such keys expire, or --lease-ttl never to keep them",
                escape(key)
            )
        })
    }

    /// Returns a pair of the input as it is to be written, or `None` if `--prefix` leaves it out.
    /// Fails with a message if its key is too long for the namespace, or its expiry is unknown.
    pub(super) fn select(
        &self,
        mut pair: Pair,
        namespace: &Namespace,
    ) -> Result<Option<Pair>, String> {
        if !pair.key.starts_with(self.prefix()) {
            return Ok(None);
        }
        if namespace.prefix().len() + pair.key.len() > KEY_LEN_MAX {
            return Err(format!("with its namespace, the key is longer than {KEY_LEN_MAX} bytes"));
        }
        if let Expiry::Unknown { .. } = pair.expiry {
            pair.expiry = self.chosen_expiry(&pair.key)?;
        }
        Ok(Some(pair))
    }

    /// Formats FILE and the options that describe the input for a resume command. Each word is
    /// quoted for a shell and followed by a space.
    pub(crate) fn repeat_input(&self) -> String {
        let mut words = String::new();
        if let Some(CsvColumns { key, value }) = &self.csv {
            words += &format!("--csv={} ", quote(format!("{key},{value}").as_bytes()));
        }
        if let Some(form) = self.lines {
            words += &format!("--lines={form} ");
        }
        for (is_set, flag) in [
            (self.env, "--env "),
            (self.json, "--json "),
            (self.yaml, "--yaml "),
            (self.etcd, "--etcd "),
            (self.redis, "--redis "),
            (self.consul, "--consul "),
        ] {
            words.extend(is_set.then_some(flag));
        }
        if let Some(encoding) = self.encoding {
            words += &format!("--encoding={} ", encoding.name());
        }
        if self.prefix.is_some() {
            words += &format!("--prefix={} ", quote(self.prefix()));
        }
        match self.lease_ttl {
            Some(Expiry::AfterMs(ms)) => words += &format!("--lease-ttl={ms}ms "),
            Some(_) => words += "--lease-ttl=never ",
            None => {}
        }
        if let Some(path) = self.file.as_ref().filter(|_| !self.reads_stdin()) {
            let bytes = path.as_os_str().as_bytes();
            // so that it is not taken for an option
            let here = if bytes.starts_with(b"-") { "./" } else { "" };
            words += &format!("{} ", quote(&[here.as_bytes(), bytes].concat()));
        }
        words
    }
}

fn parse_lease_ttl(text: &str) -> Result<Expiry, String> {
    if text == "never" {
        return Ok(Expiry::Never);
    }
    let ttl = cli::parse_duration(text).map_err(|error| format!("{error}; or write `never`"))?;
    Ok(Expiry::AfterMs(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
}

fn parse_encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("write a name such as windows-1252, utf-16le or shift_jis")
}

fn parse_columns(text: &str) -> Result<CsvColumns, String> {
    let columns = text
        .split_once(',')
        .filter(|(key, value)| !key.is_empty() && !value.is_empty() && !value.contains(','));
    let (key, value) = columns.ok_or("write the names of two columns: --csv id,email")?;
    Ok(CsvColumns { key: key.to_owned(), value: value.to_owned() })
}

//! The arguments of a job. Not clap, which would have to be built before any job can start.

use anyhow::{Context, Result, bail};

/// The arguments that have not been taken yet.
pub(crate) struct Options<'a>(Vec<&'a str>);

impl<'a> Options<'a> {
    pub(crate) fn new(args: &[&'a str]) -> Options<'a> {
        Options(args.to_vec())
    }

    pub(crate) fn flag(&mut self, name: &str) -> bool {
        self.0.extract_if(.., |arg| *arg == name).count() > 0
    }

    pub(crate) fn number(&mut self, name: &str) -> Result<Option<u64>> {
        let Some(at) = self.0.iter().position(|arg| *arg == name) else { return Ok(None) };
        let number = self
            .0
            .get(at + 1)
            .and_then(|word| word.parse().ok())
            .with_context(|| format!("{name} needs a number"))?;
        self.0.drain(at..at + 2);
        Ok(Some(number))
    }

    /// The value of `--seed`, or a fresh one. It is printed.
    pub(crate) fn seed(&mut self) -> Result<u64> {
        let seed = self.number("--seed")?.unwrap_or_else(host::fresh_seed);
        println!("seed={seed}");
        Ok(seed)
    }

    pub(crate) fn rest(self) -> Vec<&'a str> {
        self.0
    }

    /// The rest, which must not contain options.
    pub(crate) fn names(self) -> Result<Vec<&'a str>> {
        if let Some(unknown) = self.0.iter().find(|arg| arg.starts_with('-')) {
            bail!("no such option: {unknown}; see `cargo xtask help`");
        }
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_taken_from_any_position() {
        let mut options = Options::new(&["one", "--seed", "7", "--full", "two"]);
        assert_eq!(
            (options.flag("--full"), options.flag("--install"), options.seed().unwrap()),
            (true, false, 7)
        );
        assert_eq!(options.names().unwrap(), ["one", "two"]);
    }

    #[test]
    fn invalid_options_are_refused() {
        assert!(Options::new(&["--seed"]).seed().is_err());
        assert!(Options::new(&["--seed", "x"]).seed().is_err());
        assert!(Options::new(&["--bogus"]).names().is_err());
    }
}

//! The notation of seed ranges on the command line.

use std::fmt;
use std::str::FromStr;

/// An inclusive range of seeds. Without a last seed, it runs until a time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Seeds {
    pub(crate) first: u64,
    pub(crate) last: Option<u64>,
}

impl Seeds {
    pub(crate) fn iter(self) -> impl Iterator<Item = u64> + Send {
        self.first..=self.last.unwrap_or(u64::MAX)
    }
}

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Seeds, String> {
        let (first, last) =
            text.split_once("..").ok_or("expected a range of seeds, such as 1..1000")?;
        let number = |text: &str| match text.parse::<u64>() {
            Ok(number) => Ok(number),
            Err(_) if text.is_empty() => Err("the first seed is missing".to_owned()),
            Err(error) => Err(format!("{text:?} is not a seed: {error}")),
        };
        let seeds = Seeds {
            first: number(first)?,
            last: if last.is_empty() { None } else { Some(number(last)?) },
        };
        match seeds.last {
            Some(last) if last < seeds.first => {
                Err(format!("{first}..{last} is empty: the smaller seed comes first"))
            }
            _ => Ok(seeds),
        }
    }
}

impl fmt::Display for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..", self.first)?;
        self.last.map_or(Ok(()), |last| write!(f, "{last}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_range_round_trips_through_parsing_and_printing() {
        for text in ["1..1000", "7..7", "0..18446744073709551615", "12.."] {
            assert_eq!(text.parse::<Seeds>().expect("a range").to_string(), text);
        }
        assert_eq!("3..5".parse::<Seeds>().expect("a range").iter().collect::<Vec<_>>(), [3, 4, 5]);
    }

    #[test]
    fn an_invalid_seed_range_is_refused_with_a_reason() {
        for (text, why) in [
            ("5", "such as 1..1000"),
            ("", "such as 1..1000"),
            ("..5", "first seed is missing"),
            ("9..1", "the smaller seed comes first"),
            ("a..9", "\"a\" is not a seed"),
            ("1..x", "\"x\" is not a seed"),
            ("-1..3", "\"-1\" is not a seed"),
            ("1...3", "\".3\" is not a seed"),
            ("1..18446744073709551616", "too large"),
        ] {
            let said = text.parse::<Seeds>().expect_err(text);
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}

//! Quotes completions for bash, which inserts them into the line as they are.
//!
//! A completion never changes what is typed. It only adds the rest of the name, quoted for the
//! place at which the line ends.

use cli::words::{self, Unfinished};

use super::line;

/// Returns the completions of the line `before` the cursor, whose last word may go on with each of
/// `rests`. `replaced` is the end of the line that bash replaces with a completion.
pub(super) fn completions(before: &[u8], replaced: &[u8], rests: &[&[u8]]) -> Vec<Vec<u8>> {
    if line::refers_to_history(before) {
        return Vec::new();
    }
    let Unfinished { word, quote, .. } = line::split(before);
    let mut additions = Vec::new();
    for rest in rests {
        let mut parts = quoted_characters(rest, quote);
        parts.extend(quote.map(|quote| vec![quote]));
        // An unfinished escape or variable at the cursor can change the meaning of what follows.
        if line::split(&[before, &parts.concat()].concat()).word == [&word, *rest].concat() {
            additions.push(parts);
        }
    }
    let mut texts: Vec<Vec<u8>> = additions.iter().map(|parts| parts.concat()).collect();
    // Bash inserts what all completions begin with. If that ends within an escape, one more
    // completion stops it before.
    let whole_parts = common_start(&additions).concat();
    if whole_parts != common_start(&texts) {
        texts.insert(0, whole_parts); // the script would lose an empty last line
    }
    let completion = |text: Vec<u8>| {
        let completion = [replaced, &text].concat();
        // If a completion begins with the quote that stands before it, bash drops one of them.
        let dropped = quote.filter(|quote| completion.first() == Some(quote));
        dropped.into_iter().chain(completion).collect()
    };
    texts.into_iter().map(completion).collect()
}

/// Quotes each character of `bytes` for a place at which `quote` is open. It stays open.
fn quoted_characters(bytes: &[u8], quote: Option<u8>) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    for chunk in bytes.utf8_chunks() {
        let characters = chunk.valid().split_inclusive(|_| true).map(str::as_bytes);
        parts.extend(characters.chain(chunk.invalid().chunks(1)).map(|one| quoted(one, quote)));
    }
    parts
}

fn quoted(character: &[u8], quote: Option<u8>) -> Vec<u8> {
    let alone = words::quote(character).into_bytes();
    let is_printable = !alone.starts_with(b"$'");
    let is_literal = is_printable
        && match quote {
            None => alone == character || !character.is_ascii(),
            Some(b'\'') => character != b"'",
            Some(_) => !matches!(character, b"\"" | b"\\" | b"$" | b"`" | b"!"),
        };
    if is_literal {
        return character.to_vec();
    }
    let escaped = if is_printable { [b"\\", character].concat() } else { alone };
    [quote.as_slice(), &escaped, quote.as_slice()].concat()
}

/// Returns the longest beginning that all `lists` share.
fn common_start<T: PartialEq>(lists: &[Vec<T>]) -> &[T] {
    let Some(first) = lists.first() else { return &[] };
    let shared_len = |list: &Vec<T>| first.iter().zip(list).take_while(|(a, b)| a == b).count();
    &first[..lists.iter().map(shared_len).min().unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(before: &str, replaced: &str, rests: &[&str]) -> Vec<String> {
        let rests: Vec<&[u8]> = rests.iter().map(|rest| rest.as_bytes()).collect();
        let found = completions(before.as_bytes(), replaced.as_bytes(), &rests);
        found.into_iter().map(|text| String::from_utf8(text).unwrap()).collect()
    }

    #[test]
    fn the_rest_of_a_name_is_quoted_for_the_place_of_the_cursor() {
        assert_eq!(complete("get a:b", "b", &[" $é\n"]), [r"b\ \$é$'\n'"]);
        assert_eq!(complete("get 'a", "a", &[" $'"]), [r"a $'\'''"]);
        assert_eq!(complete("get \"a", "a", &[" !'"]), [r#"a "\!"'""#]);
        assert_eq!(complete("get a\\", "a\\", &[";b", "c"]), [r"a\c"]);
        assert_eq!(complete("get \"a!", "a!", &["rm"]), [""; 0]);
    }

    #[test]
    fn the_common_beginning_of_completions_does_not_end_within_an_escape() {
        assert_eq!(complete("get a", "a", &["b c", "b;"]), ["ab", r"ab\ c", r"ab\;"]);
        assert_eq!(complete("get a", "a", &["b c", "b d"]), [r"ab\ c", r"ab\ d"]);
    }
}

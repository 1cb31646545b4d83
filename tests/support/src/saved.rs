//! The forms in which editors and shells save a text.

/// Returns files that must all be read like `text`, each with the name of its form.
pub fn forms(text: &str) -> [(&'static str, Vec<u8>); 7] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        ("a byte order mark", format!("\u{feff}{text}").into()),
        ("CRLF", text.replace('\n', "\r\n").into()),
        ("UTF-16LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("no final line feed", text.trim_end().into()),
        ("empty lines", format!("\n{text}\n\n").into()),
        (
            "stray spaces",
            text.lines().map(|line| format!("  {line} \t\n")).collect::<String>().into(),
        ),
    ]
}

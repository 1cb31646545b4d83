//! Messages as JSON. Bytes are base64, 64-bit numbers are strings, and defaults are left out. Input
//! may also have plain numbers, names in camel case, and unknown fields.

use data_encoding::{BASE64, BASE64_NOPAD};
use serde_json::Value;

/// The JSON encoding of a message or a field. For an enum, `names` lists its variants by number,
/// and otherwise it is empty.
pub trait Json: Default + PartialEq {
    /// Decodes a JSON value.
    ///
    /// # Errors
    ///
    /// Fails if the value has the wrong type or format. The message names the field.
    fn read(value: &Value, names: &[&str]) -> Result<Self, String>;
    fn write(&self, names: &[&str], out: &mut String);
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Json for $type {
            fn read(value: &Value, _: &[&str]) -> Result<$type, String> {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let whole = text.strip_suffix(".0").unwrap_or(&text);
                whole.parse().map_err(|_| "expected a whole number of 64 bits".into())
            }

            fn write(&self, _: &[&str], out: &mut String) {
                out.extend(["\"", &self.to_string(), "\""]);
            }
        }
    )*};
}
numbers!(i64, u64);

/// Encodes an enum field by the name of its variant, or as a number if that is unknown.
impl Json for i32 {
    fn read(value: &Value, names: &[&str]) -> Result<i32, String> {
        let named = (0..).zip(names).find(|(_, name)| value == *name).map(|(number, _)| number);
        let number = named.or_else(|| value.as_i64()?.try_into().ok());
        number.ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }

    fn write(&self, names: &[&str], out: &mut String) {
        match usize::try_from(*self).ok().and_then(|number| names.get(number)) {
            Some(name) => out.extend(["\"", name, "\""]),
            None => out.push_str(&self.to_string()),
        }
    }
}

impl Json for bool {
    fn read(value: &Value, _: &[&str]) -> Result<bool, String> {
        value.as_bool().ok_or_else(|| "expected true or false".into())
    }

    fn write(&self, _: &[&str], out: &mut String) {
        out.push_str(&self.to_string());
    }
}

impl Json for String {
    fn read(value: &Value, _: &[&str]) -> Result<String, String> {
        Ok(value.as_str().ok_or("expected a string")?.to_owned())
    }

    fn write(&self, _: &[&str], out: &mut String) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }
}

impl Json for Vec<u8> {
    fn read(value: &Value, _: &[&str]) -> Result<Vec<u8>, String> {
        let text = value.as_str().ok_or("expected a string in base64")?;
        // The program `base64` breaks lines, and some encoders use the alphabet for URLs.
        let text = text.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/");
        let bytes = BASE64_NOPAD.decode(text.trim_end_matches('=').as_bytes());
        bytes.map_err(|error| format!("expected base64: {error}"))
    }

    fn write(&self, _: &[&str], out: &mut String) {
        out.push('"');
        BASE64.encode_append(self, out);
        out.push('"');
    }
}

impl<T: Json> Json for Vec<T> {
    fn read(value: &Value, names: &[&str]) -> Result<Vec<T>, String> {
        value.as_array().ok_or("expected a list")?.iter().map(|item| T::read(item, names)).collect()
    }

    fn write(&self, names: &[&str], out: &mut String) {
        out.push('[');
        for item in self {
            separate(out);
            item.write(names, out);
        }
        out.push(']');
    }
}

impl<T: Json> Json for Option<T> {
    fn read(value: &Value, names: &[&str]) -> Result<Option<T>, String> {
        T::read(value, names).map(Some)
    }

    fn write(&self, names: &[&str], out: &mut String) {
        if let Some(present) = self {
            present.write(names, out);
        }
    }
}

impl<T: Json> Json for Box<T> {
    fn read(value: &Value, names: &[&str]) -> Result<Box<T>, String> {
        T::read(value, names).map(Box::new)
    }

    fn write(&self, names: &[&str], out: &mut String) {
        T::write(self, names, out);
    }
}

/// Encodes a message without fields. Any input is accepted.
impl Json for () {
    fn read(_: &Value, _: &[&str]) -> Result<(), String> {
        Ok(())
    }

    fn write(&self, _: &[&str], out: &mut String) {
        out.push_str("{}");
    }
}

pub(super) fn read_field<T: Json>(of: &Value, name: &str, names: &[&str]) -> Result<T, String> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    let mut fields = of.as_object().ok_or("expected an object")?.iter();
    match fields.find(|(key, _)| letters(key).eq(letters(name))) {
        None | Some((_, Value::Null)) => Ok(T::default()),
        Some((_, value)) => T::read(value, names).map_err(|why| format!("{name}: {why}")),
    }
}

pub(super) fn write_field<T: Json>(value: &T, name: &str, names: &[&str], out: &mut String) {
    if *value != T::default() {
        separate(out);
        out.extend(["\"", name, "\":"]);
        value.write(names, out);
    }
}

fn separate(out: &mut String) {
    if !out.ends_with(['{', '[']) {
        out.push(',');
    }
}

/// Finds where each JSON object in a stream of bytes ends. It looks at each byte once, however they
/// arrive.
#[derive(Default)]
pub(crate) struct Splitter {
    /// The count of `{`, `[` and `,` outside strings. One of them precedes each inner value.
    pub(crate) values: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Splitter {
    /// Consumes the next byte, and returns whether it ends a top-level object.
    pub(crate) fn is_end(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'[' | b',' => self.values += 1,
            b'{' => {
                self.values += 1;
                self.depth += 1;
            }
            b'}' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

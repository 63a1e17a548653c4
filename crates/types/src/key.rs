//! Dict keys: text in memory, any bytes on the wire and on disk.
//!
//! Linux accepts any bytes but NUL in the name of an xattr, and names travel as dict keys. Each byte that is not valid
//! UTF-8 is held as one character of a private range ([`ESCAPES`]). If the name itself has characters of that range,
//! their bytes are escaped too, so that every name has exactly one key.

use std::borrow::Cow;
use std::ops::RangeInclusive;

/// A dict key. Known keys (see [`crate::keys`]) cost no allocation.
pub type Key = Cow<'static, str>;

/// The characters that stand for the bytes 0x80 to 0xff.
const ESCAPES: RangeInclusive<char> = '\u{10ff80}'..='\u{10ffff}';
const ESCAPE_BASE: u32 = 0x10_ff00;

/// The key that stands for these bytes.
pub fn of_bytes(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !has_escapes(text)
    {
        return Cow::Borrowed(text);
    }
    let mut key = String::with_capacity(bytes.len() * 2);
    let escape = |key: &mut String, byte: u8| key.extend(char::from_u32(ESCAPE_BASE + u32::from(byte)));
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if ESCAPES.contains(&character) {
                character.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| escape(&mut key, byte));
            } else {
                key.push(character);
            }
        }
        chunk.invalid().iter().for_each(|byte| escape(&mut key, *byte));
    }
    Cow::Owned(key)
}

/// The bytes that a key stands for.
pub fn to_bytes(key: &str) -> Cow<'_, [u8]> {
    if !has_escapes(key) {
        return Cow::Borrowed(key.as_bytes());
    }
    let mut bytes = Vec::with_capacity(key.len());
    for character in key.chars() {
        match u8::try_from(u32::from(character).wrapping_sub(ESCAPE_BASE)) {
            Ok(byte) if ESCAPES.contains(&character) => bytes.push(byte),
            _ => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Cow::Owned(bytes)
}

/// Whether the text has an escape. The test for 0xf4 is a shortcut: all escapes and few other characters begin with it.
fn has_escapes(text: &str) -> bool {
    text.as_bytes().contains(&0xf4) && text.chars().any(|character| ESCAPES.contains(&character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_itself_and_other_bytes_come_back() {
        assert!(matches!(of_bytes("user.größe".as_bytes()), Cow::Borrowed("user.größe")));
        let latin_1 = b"user.gr\xf6\xdfe";
        let key = of_bytes(latin_1);
        assert!(key.starts_with("user.gr") && key.ends_with('e'));
        assert_eq!(&*to_bytes(&key), latin_1);
    }

    #[test]
    fn every_name_has_a_key_of_its_own() {
        // What a key looks like in memory is a legal name, too.
        let names: [&[u8]; 4] =
            [b"user.\xff", "user.\u{10ffff}".as_bytes(), b"user.\xf4\x8f\xbf\xbf\xff", b"user.\xf4\x8f"];
        let keys: std::collections::HashSet<_> = names.iter().map(|name| of_bytes(name)).collect();
        assert_eq!(keys.len(), names.len());
        for name in names {
            assert_eq!(&*to_bytes(&of_bytes(name)), name);
        }
    }
}

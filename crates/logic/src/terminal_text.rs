//! Escapes names that users chose, so that they can neither control a terminal nor change a pasted shell command.

use std::borrow::Cow;

/// The text with characters that a terminal would act on, or that would hide others, written as `\u{1b}`.
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_hidden) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(replace_hidden(text, &[], escaped))
}

/// As [`visible`], for whole lines: line breaks and tabs stay.
pub fn visible_lines(text: &str) -> String {
    replace_hidden(text, &LAYOUT, escaped)
}

/// A JSON document with the same meaning and no hidden characters. Serializers escape only those below U+0020.
pub fn visible_json(document: &str) -> String {
    replace_hidden(document, &LAYOUT, |hidden| format!("\\u{:04x}", u32::from(hidden)))
}

/// XML text with references in place of hidden characters. Those that XML cannot carry are written as by [`visible`].
pub fn visible_xml(text: &str) -> String {
    replace_hidden(text, &LAYOUT, |hidden| {
        if hidden < ' ' && hidden != '\r' { escaped(hidden) } else { format!("&#x{:x};", u32::from(hidden)) }
    })
}

/// The control characters that lay out a page.
const LAYOUT: [char; 2] = ['\n', '\t'];

fn escaped(character: char) -> String {
    character.escape_default().to_string()
}

fn replace_hidden(text: &str, kept: &[char], replacement: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden(character) && !kept.contains(&character) {
            shown.push_str(&replacement(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Control characters, and marks that change the direction of what follows.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes any text so that a shell reads it as one word.
pub fn shell_word(word: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:,@%+=".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return Cow::Borrowed(word);
    }
    if !word.chars().any(is_hidden) {
        return Cow::Owned(format!("'{}'", word.replace('\'', r"'\''")));
    }
    // bash, zsh and ksh read escapes in these quotes.
    let mut quoted = "$'".to_owned();
    for character in word.chars() {
        match character {
            '\'' | '\\' => quoted.extend(['\\', character]),
            hidden if is_hidden(hidden) => {
                let mut bytes = [0; 4];
                hidden.encode_utf8(&mut bytes).bytes().for_each(|byte| quoted.push_str(&format!("\\x{byte:02x}")));
            }
            other => quoted.push(other),
        }
    }
    Cow::Owned(quoted + "'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_sees_no_orders_in_names() {
        assert_eq!(visible("gfs1:/srv/ä b"), "gfs1:/srv/ä b");
        assert_eq!(visible("a\x1b[2Jb\n"), "a\\u{1b}[2Jb\\n");
        assert_eq!(visible("txt.\u{202e}exe"), "txt.\\u{202e}exe");
    }

    #[test]
    fn a_shell_reads_one_word() {
        assert_eq!(shell_word("gfs1:/srv/gfs/brick"), "gfs1:/srv/gfs/brick");
        assert_eq!(shell_word(""), "''");
        assert_eq!(shell_word("/it's $(rm -r x)"), r"'/it'\''s $(rm -r x)'");
        assert_eq!(shell_word("a\n'b\\"), r"$'a\x0a\'b\\'");
        assert_eq!(shell_word("*"), "'*'");
    }
}

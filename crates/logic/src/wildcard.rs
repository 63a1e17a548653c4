//! Patterns that match names.

/// Whether the text has any character with a meaning of its own in a pattern.
pub fn is_pattern(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'))
}

/// Shell wildcards as fnmatch(3) without flags: `*`, `?` and `[...]` sets with ranges and `!`.
pub fn wildcard(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut from) = (0, 0);
    // Where to go on when what follows the last star does not fit: one byte later.
    let mut retry: Option<(usize, usize)> = None;
    loop {
        let step = match pattern.get(at) {
            Some(b'*') => {
                at += 1;
                retry = Some((at, from));
                continue;
            }
            None if from == text.len() => return true,
            None => None,
            Some(_) => text.get(from).and_then(|byte| one(&pattern[at..], *byte)),
        };
        match (step, retry) {
            (Some(used), _) => (at, from) = (at + used, from + 1),
            (None, Some((star, begin))) if begin < text.len() => {
                retry = Some((star, begin + 1));
                (at, from) = (star, begin + 1);
            }
            (None, _) => return false,
        }
    }
}

/// How many bytes at the start of `pattern` match `byte`. `None`: no match.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'[', rest @ ..] => match set(rest, byte) {
            Some((fits, used)) => fits.then_some(used + 1),
            // A `[` that is never closed matches itself.
            None => (byte == b'[').then_some(1),
        },
        [b'\\', literal, ..] => (*literal == byte).then_some(2),
        // A pattern that ends in a lone backslash matches nothing.
        [b'\\'] => None,
        [literal, ..] => (*literal == byte).then_some(1),
        [] => None,
    }
}

/// Whether the byte is in the set that follows a bracket, and the set's length with its closing bracket.
fn set(rest: &[u8], byte: u8) -> Option<(bool, usize)> {
    let negated = matches!(rest.first(), Some(b'!' | b'^'));
    let mut at = usize::from(negated);
    let first = at;
    let mut found = false;
    loop {
        let low = *rest.get(at)?;
        if low == b']' && at > first {
            return Some((found != negated, at + 1));
        }
        match (rest.get(at + 1), rest.get(at + 2)) {
            (Some(b'-'), Some(high)) if *high != b']' => {
                found |= (low..=*high).contains(&byte);
                at += 3;
            }
            _ => {
                found |= low == byte;
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_as_in_the_shell() {
        let check = |pattern: &str, text: &str| wildcard(pattern.as_bytes(), text.as_bytes());
        assert!(check("a*c*e", "abcde") && !check("a*c*e", "abcdf"));
        assert!(check("10.[0-2].?", "10.1.5") && !check("10.[!0-2].?", "10.1.5"));
        assert!(check("[]x]", "]") && check("[", "[") && check("\\*", "*") && !check("\\*", "a"));
        assert!(check("", "") && !check("", "a") && check("**", "") && !check("*a", "ab"));
    }

    #[test]
    fn patterns_match_as_fnmatch_does() {
        for (pattern, name, expected) in [
            ("trusted.afr.*", "trusted.afr.vol-client-0", true),
            ("trusted.glusterfs.quota.*.contri", "trusted.glusterfs.quota.abc.contri", true),
            ("trusted.glusterfs.quota.*.contri", "trusted.glusterfs.quota.contri", false),
            ("a*b*c", "a123b456bc", true),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("a[0-9x]c", "a7c", true),
            ("a[!0-9]c", "a7c", false),
            ("a[]]c", "a]c", true),
            ("a[c", "a[c", true),
            ("a\\*c", "a*c", true),
            ("a\\*c", "abc", false),
            ("a\\", "a\\", false),
            ("a\\\\", "a\\", true),
            ("", "", true),
            ("*", "", true),
            ("abc", "abcd", false),
        ] {
            assert_eq!(wildcard(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn many_stars_do_not_take_for_ever() {
        let pattern = "*a".repeat(100);
        assert!(!wildcard(pattern.as_bytes(), &[b'a'; 99]));
        assert!(wildcard(pattern.as_bytes(), &[b'a'; 100]));
    }
}

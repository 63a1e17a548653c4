//! What the kernel's tables of mounts have in common (`/proc/PID/mountinfo`, `/proc/PID/mounts`).

/// Decodes a field, in which blanks and backslashes are written as `\ooo`.
pub fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((byte, tail)) = rest.split_first() {
        let octal = tail.get(..3).filter(|_| *byte == b'\\');
        let value = octal.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match value {
            Some(value) => {
                out.push(value);
                rest = &tail[3..];
            }
            None => {
                out.push(*byte);
                rest = tail;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn octal_codes_become_what_they_stand_for() {
        assert_eq!(unescape(br"my\040notes\134x"), br"my notes\x");
        assert_eq!(unescape(br"\04"), br"\04");
    }
}

//! `gluster` without words: a shell for commands, from a person or a pipe (GlusterFS `cli/src/input.c`).
//!
//! From a pipe it asks nothing, writes no prompt and ends at the first command that fails, with its exit code.

use std::io::{BufRead, IsTerminal as _, Write as _};

use crate::face::Output;
use crate::globals::Globals;
use crate::run::{Face, perform_words, print};

const PROMPT: &str = "gluster> ";

/// Reads and performs commands until the end of the input.
pub(crate) async fn run(globals: &Globals) -> Output {
    let input = std::io::stdin();
    let is_person = input.is_terminal();
    let globals = Globals { script: globals.script || !is_person, ..globals.clone() };
    print(&Output::remark("Welcome to gluster prompt, type 'help' to see the available commands."));
    let mut number = 0;
    loop {
        if is_person {
            print!("{PROMPT}");
            let _ = std::io::stdout().flush();
        }
        let mut line = Vec::new();
        match input.lock().read_until(b'\n', &mut line) {
            Ok(0) => return Output::default(),
            Ok(_) => number += 1,
            Err(error) => return Output::fail(format!("cannot read commands: {error}"), 1),
        }
        let output = match words(&line) {
            Ok(words) if words.is_empty() => continue,
            Ok(words) if matches!(&words[..], [word] if word == "quit" || word == "exit") => return Output::default(),
            Ok(words) => perform_words(Face::Gluster, &globals, words).await,
            Err(why) => Output::fail(format!("line {number}: {why}"), 1),
        };
        if !is_person && output.code != 0 {
            return output;
        }
        print(&output);
    }
}

/// Splits a line into words at blanks outside quotes. A `#` at the start of a word begins a comment.
fn words(line: &[u8]) -> Result<Vec<String>, &'static str> {
    // Skip the byte order mark that Windows programs put before the first line.
    let line = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line);
    if line.contains(&0) || line.starts_with(b"\xff\xfe") {
        return Err("the commands are not in UTF-8; save them so");
    }
    let text = std::str::from_utf8(line).map_err(|_| "the command is not in UTF-8")?;
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for character in text.chars() {
        match quote {
            Some(end) if character == end => quote = None,
            Some(_) => word.get_or_insert_default().push(character),
            None if matches!(character, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            None if character.is_whitespace() => words.extend(word.take()),
            None if character == '#' && word.is_none() => break,
            None => word.get_or_insert_default().push(character),
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed");
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::words;

    #[test]
    fn lines_are_read_as_a_shell_reads_them() {
        let check = |line: &str| words(line.as_bytes()).unwrap();
        assert_eq!(check("volume  list\r\n"), ["volume", "list"]);
        assert_eq!(
            check("\u{feff}volume set v user.note \"as I like\" # why"),
            ["volume", "set", "v", "user.note", "as I like"]
        );
        assert_eq!(check("volume set v user.note ''"), ["volume", "set", "v", "user.note", ""]);
        assert_eq!(check("  \n").len() + check("# note").len(), 0);
        assert!(words(b"volume set 'v").is_err());
        assert!(words(b"\xff\xfev\0o\0").unwrap_err().contains("UTF-8"));
    }
}

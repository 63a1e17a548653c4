//! Text that users chose stays text in every format: it neither controls a terminal nor reverses a line.

use mortar_api::{Error, ErrorKind};
use mortar_cli::execute::Answer;
use mortar_cli::globals::Format;
use mortar_cli::run::{Face, Next, run, word};

use crate::golden_records::command;

const HIDDEN: [char; 5] = ['\x1b', '\r', '\u{9b}', '\u{202e}', '\u{61c}'];
const NAME: &str = "name\x1b[2J\r\u{9b}\u{202e}\u{61c}";

#[test]
fn answers_and_refusals_give_a_terminal_no_orders() {
    let results = [
        ("gluster volume list", Ok(Answer::Names(vec![NAME.to_owned()]))),
        ("gluster volume start imap0", Err(Error::new(ErrorKind::Invalid, NAME).with_hint(NAME).into())),
    ];
    for (line, result) in &results {
        for face in [Face::Mortar, Face::Gluster] {
            for format in [Format::Text, Format::Json, Format::Xml] {
                let output = word(face, format, &command(line), result);
                let text = output.stdout + &output.stderr;
                assert!(text.contains("[2J") && !text.contains(HIDDEN), "{line}: {text:?}");
            }
        }
    }
}

#[test]
fn programs_read_the_exact_name() {
    let listed = |format, name: &str| {
        word(Face::Gluster, format, &command("gluster volume list"), &Ok(Answer::Names(vec![name.to_owned()]))).stdout
    };
    assert_eq!(serde_json::from_str::<Vec<String>>(&listed(Format::Json, NAME)).expect("is JSON"), [NAME]);
    assert!(listed(Format::Xml, "a&\u{202e}\r").contains(">a&amp;&#x202e;&#13;<"));
}

#[tokio::test]
async fn a_word_that_is_no_command_is_repeated_as_text() {
    for face in [Face::Mortar, Face::Gluster] {
        for words in [vec![NAME.to_owned()], vec![format!("--{NAME}")]] {
            let Next::Print(output) = run(face, words).await else { panic!("is no role") };
            let text = output.stdout + &output.stderr;
            assert!(text.contains("[2J") && !text.contains(HIDDEN), "{text:?}");
        }
    }
}

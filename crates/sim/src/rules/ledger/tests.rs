use mortar_types::Iatt;

use super::*;

fn span(client: usize, began: u64, ended: u64) -> Span {
    let moment = |ms| Moment { tick: ms, ms };
    Span { client, process: 0, began: moment(began), ended: moment(ended) }
}

/// The name of the check that failed; empty if none did.
fn kind(checked: Result<(), String>) -> String {
    checked.err().unwrap_or_default().split(':').next().unwrap_or_default().to_owned()
}

/// Number 1 is written from 0 to 1 ms, number 2 from 10 to 20 ms.
fn two_writes(fate: Fate, is_steady: bool) -> Ledger {
    let first = Written { span: span(0, 0, 1), fate: Fate::Done, is_steady: true, may_be_held: false };
    let second = Written { span: span(0, 10, 20), fate, is_steady, may_be_held: false };
    Ledger { written: [(1, first), (2, second)].into(), ..Ledger::default() }
}

#[test]
fn a_mail_has_one_winner_and_ends_where_that_one_has_moved_it() {
    use Fate::{Done, Refused, Undecided};
    let (gfid, at) = (Gfid([7; 16]), |name: &'static str| (Gfid::ROOT, Bytes::from(name)));
    let judge = |fates: [Fate; 2], names: &[&'static str]| {
        let step = |name, fate| Move { span: span(0, 0, 1), to: at(name), fate };
        let takers = vec![step("a", fates[0]), step("b", fates[1])];
        let mail = Mail { gfid, draft: at("tmp"), delivery: Some(step("new", Done)), takers };
        let ledger = Ledger { mails: [(1, mail)].into(), ..Ledger::default() };
        let names = names.iter().map(|name| (at(name), gfid)).collect();
        let tree = Tree { names, dirs: Vec::new(), files: [(gfid, (Iatt::default(), contents(1)))].into() };
        kind(ledger.check().and_then(|()| ledger.check_mails_at_end(&tree)))
    };
    assert_eq!(judge([Done, Refused], &["a"]), "");
    assert_eq!(judge([Undecided, Refused], &["a"]), "");
    assert_eq!(judge([Undecided, Refused], &["new"]), "");
    assert_eq!(judge([Done, Done], &["b"]), "two winners");
    assert_eq!(judge([Done, Undecided], &["b"]), "mail");
    assert_eq!(judge([Undecided, Done], &["a"]), "mail");
    for names in [&[][..], &["b"], &["tmp"], &["a", "new"]] {
        assert_eq!(judge([Undecided, Refused], names), "mail", "{names:?}");
    }
}

#[test]
fn a_second_owner_is_allowed_only_if_the_first_may_have_lost_the_lock() {
    let judge = |may_be_lost, second_began| {
        let first = Turn { span: span(0, 0, 10), lock: 0, may_be_lost };
        let second = Turn { span: span(1, second_began, 20), lock: 0, may_be_lost: true };
        kind(Ledger { turns: vec![first, second], ..Ledger::default() }.check())
    };
    assert_eq!([judge(false, 11), judge(false, 9), judge(true, 9)], ["", "two owners", ""]);
    assert_eq!(kind(Ledger::default().check_lock_file_at_end(|_| true)), "no owner");
}

#[test]
fn a_version_is_whole_and_not_older_than_one_that_was_acknowledged_or_seen() {
    let judge = |is_steady, reads: &[(usize, u64, u64, bool)]| {
        let sight = |&(client, at, number, is_whole)| Sight { span: span(client, at, at + 1), number, is_whole };
        kind(Ledger { sights: reads.iter().map(sight).collect(), ..two_writes(Fate::Done, is_steady) }.check())
    };
    assert_eq!(judge(true, &[(1, 12, 2, true), (2, 15, 1, true)]), "");
    assert_eq!(judge(true, &[(1, 12, 2, true), (1, 15, 1, true)]), "older");
    assert_eq!(judge(true, &[(1, 21, 1, true)]), "older");
    assert_eq!(judge(false, &[(1, 21, 1, true)]), "");
    assert_eq!(judge(false, &[(1, 21 + STALE_MS, 1, true)]), "older");
    assert_eq!(judge(true, &[(1, 21, 2, false)]), "not whole");
    assert_eq!(judge(true, &[(1, 21, 3, true)]), "not whole");
}

#[test]
fn a_file_is_as_long_as_a_process_was_told() {
    let judge = |is_steady, earlier, size, read| {
        let measures = vec![Measure { span: span(1, 30, 31), earlier, size, read }];
        kind(Ledger { measures, ..two_writes(Fate::Done, is_steady) }.check())
    };
    assert_eq!([judge(true, 8, 8, 16), judge(false, 8, 16, 8)], ["", ""]);
    assert_eq!([judge(true, 8, 16, 8), judge(true, 16, 8, 16)], ["size", "size"]);
}

#[test]
fn a_line_is_there_once() {
    let judge = |fate, lines: &[u64]| {
        let data: Vec<u8> = lines.iter().flat_map(|line| line.to_le_bytes()).collect();
        kind(two_writes(fate, true).check_lines(&data))
    };
    assert_eq!([judge(Fate::Done, &[1, 2]), judge(Fate::Undecided, &[1])], ["", ""]);
    assert_eq!(
        [judge(Fate::Done, &[1]), judge(Fate::Undecided, &[1, 2, 2]), judge(Fate::Done, &[1, 0, 2])],
        ["lines"; 3]
    );
}

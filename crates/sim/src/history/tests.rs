//! What the history lets pass and what it does not.

use super::*;

const BLOCK: Register = Register::Block(Gfid::ROOT, 0);

fn history() -> History {
    History { inner: Arc::default(), net: None }
}

fn write(history: &History, number: u64) -> PendingWrite {
    history.begin("w", vec![(BLOCK, Value::Number(number))])
}

#[test]
fn an_overwritten_value_must_not_come_back_and_an_unknown_one_may() {
    let history = history();
    let first = write(&history, 1);
    history.acknowledge(first, None);
    let _unknown = write(&history, 2);
    let third = write(&history, 3);
    history.acknowledge(third, None);
    let now = history.tick();
    history.read("r", BLOCK, Value::Number(3), now);
    history.read("r", BLOCK, Value::Number(2), now);
    assert_eq!(history.check(), Ok(()));
    history.read("r", BLOCK, Value::Number(1), now);
    assert!(history.check().is_err());
}

#[test]
fn what_a_dead_client_had_synced_must_be_there() {
    let history = history();
    for number in 1..=2 {
        let begun = history.begin("c0.0", vec![(BLOCK, Value::Number(number))]);
        history.acknowledge(begun, None);
        if number == 1 {
            history.synced("c0.1", Gfid::ROOT, history.tick());
        }
    }
    history.read("c0.0", BLOCK, Value::Number(2), history.tick());
    history.die("c0");
    history.read("c1.0", BLOCK, Value::Number(1), history.tick());
    assert_eq!(history.check(), Ok(()));
    history.read("c1.0", BLOCK, Value::Number(0), history.tick());
    assert!(history.check().is_err());
}

#[test]
fn a_read_beside_a_write_may_answer_either() {
    let history = history();
    let first = write(&history, 1);
    history.acknowledge(first, None);
    let second = write(&history, 2);
    let began = history.tick();
    history.acknowledge(second, None);
    history.read("r", BLOCK, Value::Number(1), began);
    history.read("r", BLOCK, Value::Number(2), began);
    assert_eq!(history.check(), Ok(()));
    let began = history.tick();
    history.read("r", BLOCK, Value::Number(1), began);
    assert!(history.check().is_err());
}

#[test]
fn a_listing_may_miss_only_a_name_that_changes_meanwhile() {
    const NAME: Register = Register::Name(Gfid::ROOT, Bytes::new());
    let history = history();
    let make = |number| history.begin("w", vec![(NAME, Value::Number(number))]);
    let made = make(1);
    history.acknowledge(made, None);
    let began = history.tick();
    let replaced = make(2);
    history.miss("r", NAME, began);
    assert_eq!(history.check(), Ok(()));
    history.acknowledge(replaced, None);
    let began = history.tick();
    history.miss("r", NAME, began);
    assert!(history.check().is_err());
}

#[tokio::test(start_paused = true)]
async fn only_another_clients_write_may_be_missed_and_only_for_a_while() {
    let second = std::time::Duration::from_secs(1);
    let history = History::new(&Net::start(mortar_fakes::rng::Rng::new(0)), 1_000);
    let begun = history.begin("c0.0", vec![(BLOCK, Value::Number(1))]);
    history.acknowledge(begun, None);
    tokio::time::sleep(second / 2).await;
    history.read("c1.0", BLOCK, Value::Number(0), history.tick());
    assert_eq!(history.check(), Ok(()));
    let late = history.clone();
    history.read("c0.1", BLOCK, Value::Number(0), history.tick());
    assert!(history.check().is_err(), "the writer's own client");
    late.inner.lock().registers.get_mut(&BLOCK).unwrap().reads.clear();
    tokio::time::sleep(second).await;
    history.read("c1.0", BLOCK, Value::Number(0), history.tick());
    assert!(history.check().is_err(), "too late");
}

#[test]
fn a_directory_gets_a_name_of_its_own_only_where_something_broke() {
    let parted = |stale_ms| {
        let history = history();
        history.inner.lock().stale_ms = stale_ms;
        let name = Register::Name(Gfid::ROOT, format!("x.{}", Gfid::ROOT).into());
        let began = history.tick();
        history.read("r", name, Value::Inode(Gfid::ROOT), began);
        history.check()
    };
    assert!(parted(0).is_err());
    assert_eq!(parted(2_000), Ok(()));
}

#[test]
fn a_refused_write_explains_nothing() {
    let history = history();
    let refused = write(&history, 1);
    history.refuse(refused);
    let began = history.tick();
    history.read("r", BLOCK, Value::Number(1), began);
    assert!(history.check().is_err());
}

/// One acknowledged write.
fn done(history: &History, who: &str, number: u64) {
    let begun = history.begin(who, vec![(BLOCK, Value::Number(number))]);
    history.acknowledge(begun, None);
}

/// Whether the history allows `who` to read `number` now.
fn may_read(history: &History, who: &str, number: u64) -> bool {
    history.read(who, BLOCK, Value::Number(number), history.tick());
    let is_right = history.check().is_ok();
    history.inner.lock().registers.get_mut(&BLOCK).unwrap().reads.pop();
    is_right
}

#[test]
fn all_bricks_may_forget_what_nobody_has_synced_and_never_bring_it_back_later() {
    let history = history();
    done(&history, "c0.0", 1);
    history.synced("c1.0", Gfid::ROOT, history.tick());
    done(&history, "c0.0", 2);
    history.lose_power();
    assert_eq!([0, 1, 2].map(|number| may_read(&history, THE_END, number)), [false, true, true]);
    done(&history, "c1.0", 3);
    assert_eq!([1, 2, 3].map(|number| may_read(&history, THE_END, number)), [false, false, true]);
}

#[test]
fn a_file_that_was_removed_before_a_blackout_shows_anything_after_it() {
    for is_removed in [true, false] {
        let history = history();
        let name = Register::Name(Gfid::TRASH, Bytes::from_static(b"a"));
        for value in [Some(Value::Inode(Gfid::ROOT)), is_removed.then_some(Value::Absent)].into_iter().flatten() {
            let begun = history.begin("c0.0", vec![(name.clone(), value)]);
            history.acknowledge(begun, None);
        }
        done(&history, "c0.0", 1);
        history.synced("c0.0", Gfid::ROOT, history.tick());
        assert!(!may_read(&history, "c0.0", 0));
        history.lose_power();
        assert_eq!(may_read(&history, "c0.0", 0), is_removed);
    }
}

#[test]
fn a_rename_onto_the_same_file_may_have_done_nothing() {
    for may_be_nothing in [true, false] {
        let history = history();
        done(&history, "c0.0", 1);
        let begun = history.begin("c0.0", vec![(BLOCK, Value::Number(2))]);
        history.acknowledge(begun.perhaps_nothing(may_be_nothing), None);
        assert_eq!(may_read(&history, "c0.0", 1), may_be_nothing);
    }
}

#[test]
fn an_fsync_that_fails_tells_of_the_changes_since_the_last_one() {
    let history = history();
    done(&history, "c0.0", 1);
    history.synced("c0.0", Gfid::ROOT, history.tick());
    done(&history, "c0.0", 2);
    assert!(!may_read(&history, THE_END, 1));
    history.failed("c0.1", Gfid([7; 16]));
    assert!(!may_read(&history, THE_END, 1), "another file");
    history.failed("c0.1", Gfid::ROOT);
    assert_eq!([0, 1, 2].map(|number| may_read(&history, THE_END, number)), [false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn what_a_client_answered_before_it_stood_still_comes_late_or_never_after_others() {
    let second = std::time::Duration::from_secs(1);
    let history = History::new(&Net::start(mortar_fakes::rng::Rng::new(0)), 0);
    done(&history, "c0.0", 1);
    history.pause("c0");
    assert!(may_read(&history, "c1.0", 0), "the brick may not have it yet");
    done(&history, "c1.0", 2);
    tokio::time::sleep(10 * second).await;
    assert!(!may_read(&history, "c1.0", 1));
    history.resume("c0");
    assert!(may_read(&history, "c0.0", 1), "it has only just woken up");
    tokio::time::sleep(10 * second).await;
    assert_eq!([0, 1, 2].map(|number| may_read(&history, "c0.0", number)), [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_client_catches_up_only_when_both_its_pause_and_an_outage_are_over() {
    let long = std::time::Duration::from_secs(10);
    let history = History::new(&Net::start(mortar_fakes::rng::Rng::new(0)), 0);
    history.cut_off("c0");
    done(&history, "c0.0", 1);
    history.pause("c0");
    history.is_back("c0");
    tokio::time::sleep(long).await;
    assert!(may_read(&history, "c1.0", 0), "it still stands still");
    history.resume("c0");
    tokio::time::sleep(long).await;
    // The first moment after the time to catch up still belongs to that time.
    history.tick();
    assert!(!may_read(&history, "c1.0", 0));
}

#[test]
fn of_two_that_make_a_name_at_the_same_time_one_is_refused() {
    const NAME: Register = Register::Name(Gfid::ROOT, Bytes::new());
    let (history, file) = (history(), |number| Value::Inode(Gfid([number; 16])));
    let make = |number| history.begin("w", vec![(NAME, file(number))]).exclusive();
    let one = make(1);
    history.acknowledge(one, None);
    let removed = history.begin("w", vec![(NAME, Value::Absent)]);
    history.acknowledge(removed, None);
    let both = [make(2), make(3)];
    assert_eq!(history.check(), Ok(()));
    for begun in both {
        history.acknowledge(begun, None);
    }
    assert!(history.check().is_err());
}

#[test]
fn a_line_is_in_a_log_once() {
    let history = history();
    let begun = history.begin("w", vec![(Register::Line(Gfid::ROOT, 5), Value::Number(1))]);
    history.acknowledge(begun, None);
    let read = |lines: &[u64]| {
        let data: Vec<u8> = lines.iter().flat_map(|line| line.to_le_bytes()).collect();
        history.read_log(THE_END, Gfid::ROOT, &data, history.tick());
        let is_right = history.check().is_ok();
        history.inner.lock().registers.values_mut().for_each(|accesses| accesses.reads.clear());
        is_right
    };
    assert!(read(&[5]) && !read(&[]) && !read(&[5, 5]) && !read(&[5, 0]));
}

#[test]
fn a_transient_value_may_be_seen_only_while_its_write_runs() {
    let history = history();
    let refused = write(&history, 1);
    history.read("r", BLOCK, Value::Number(1), history.tick());
    history.note_transient(&refused);
    history.refuse(refused);
    assert_eq!(history.check(), Ok(()));
    history.read("r", BLOCK, Value::Number(1), history.tick());
    assert!(history.check().is_err());
}

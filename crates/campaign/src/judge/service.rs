//! Every operation ends, soon and without an error, unless the round's [`Terms`] excuse it.

use super::terms::{Excuse, Party, Terms};
use super::{Breach, Findings};
use crate::clock::Seconds;
use crate::ledger::{Answer, Call, Entry};
use crate::work::Trait;

pub(super) fn judge(traits: &[Trait], entries: &[Entry], terms: &Terms) -> Findings {
    entries.iter().filter_map(|entry| finding(traits, entry, terms)).collect()
}

fn finding(traits: &[Trait], entry: &Entry, terms: &Terms) -> Option<(Breach, String)> {
    let is_audit = entry.call == Call::Audit;
    let overlap = |excuse: &Excuse| entry.ended.min(excuse.to) - entry.began.max(excuse.from);
    let applies = |excuse: &&Excuse| {
        overlap(excuse) >= 0.0
            && match excuse.party {
                Party::All => true,
                Party::Host(host) => host == entry.host,
                Party::Lockers => traits.contains(&Trait::Locks),
            }
    };
    let may_fail = !is_audit && terms.errors.iter().any(|excuse| applies(&excuse));
    let excused = excused_time(entry, terms.waits.iter().filter(applies).collect());
    let took = entry.ended - entry.began;
    match &entry.answer {
        Answer::Pending => Some((Breach::Hang, format!("{entry} has not ended"))),
        Answer::Damaged(damage) => Some((Breach::WrongData, format!("{entry}: {damage}"))),
        Answer::Failed(error) if !may_fail => Some((Breach::Error, format!("{entry}: {error}"))),
        Answer::Busy if is_audit => Some((Breach::Hang, format!("{entry}: a lock was left behind"))),
        _ if is_audit || traits.contains(&Trait::Lingers) => None,
        _ => (took - excused > terms.max_wait).then(|| (Breach::LongWait, format!("{entry} took {took:.1} s"))),
    }
}

/// For how long the operation had at least one of these excuses.
fn excused_time(entry: &Entry, mut excuses: Vec<&Excuse>) -> Seconds {
    excuses.sort_by(|one, other| one.from.total_cmp(&other.from));
    let (mut excused, mut counted_until) = (0.0, entry.began);
    for excuse in excuses {
        let (from, to) = (excuse.from.max(counted_until), excuse.to.min(entry.ended));
        if from < to {
            (excused, counted_until) = (excused + to - from, to);
        }
    }
    excused
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{breaches, entry, failed};
    use super::*;

    fn verdict(party: Party, entry: Entry) -> Vec<Breach> {
        let excuses = vec![Excuse { party, from: 10.0, to: 20.0 }];
        breaches(judge(&[], &[entry], &Terms { errors: excuses.clone(), waits: excuses, max_wait: 3.0, read_lag: 0.0 }))
    }

    fn add(at: Seconds, answer: Answer) -> Entry {
        entry("a", at, Call::Add("item".into()), answer)
    }

    #[test]
    fn an_error_needs_an_excuse_for_its_time_and_party() {
        assert_eq!(verdict(Party::Host("a"), add(11.0, failed())), []);
        for (party, at) in [(Party::All, 5.0), (Party::All, 21.0), (Party::Host("b"), 11.0), (Party::Lockers, 11.0)] {
            assert_eq!(verdict(party, add(at, failed())), [Breach::Error]);
        }
    }

    #[test]
    fn only_the_wait_beyond_the_excuse_counts() {
        assert_eq!(verdict(Party::All, Entry { ended: 22.0, ..add(11.0, Answer::Done) }), []);
        assert_eq!(verdict(Party::All, Entry { ended: 24.0, ..add(11.0, Answer::Done) }), [Breach::LongWait]);
    }

    #[test]
    fn outages_in_a_row_add_up_and_overlapping_ones_count_once() {
        let judged = |outages: [(Seconds, Seconds); 2]| {
            let waits = outages.map(|(from, to)| Excuse { party: Party::All, from, to }).to_vec();
            let terms = Terms { errors: Vec::new(), waits, max_wait: 3.0, read_lag: 0.0 };
            breaches(judge(&[], &[Entry { ended: 30.0, ..add(10.0, Answer::Done) }], &terms))
        };
        assert_eq!(judged([(21.0, 29.0), (5.0, 20.0)]), []);
        assert_eq!(judged([(10.0, 20.0), (12.0, 24.0)]), [Breach::LongWait]);
        assert_eq!(judged([(5.0, 18.0), (22.0, 40.0)]), [Breach::LongWait]);
    }

    #[test]
    fn nothing_excuses_a_hang_damage_or_a_failed_audit() {
        assert_eq!(verdict(Party::All, add(11.0, Answer::Pending)), [Breach::Hang]);
        assert_eq!(verdict(Party::All, add(11.0, Answer::Damaged("torn".into()))), [Breach::WrongData]);
        assert_eq!(verdict(Party::All, entry("a", 11.0, Call::Audit, failed())), [Breach::Error]);
    }
}

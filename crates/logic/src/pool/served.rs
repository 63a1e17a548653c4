//! What each volume option does in Mortar: the table `served.tsv`, a row for each option or family of options.
//!
//! The daemon consults the table before it proposes a change. The state machine does not: members of different versions
//! must reach the same state, and options that were set earlier stay.

use std::sync::LazyLock;

use super::options::{self, OptionDefinition};
use super::v1::Volume;
use crate::values::boolean;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// As in GlusterFS.
    Works,
    /// GlusterFS's clients follow it, Mortar's own do that work in another way.
    Clients,
    /// It changes nothing.
    Nothing,
    /// Mortar does not do what this option promises, and users who set it would rely on that.
    Refused,
}

/// A row of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// An option's name, or a prefix followed by `*`.
    pub name: &'static str,
    pub effect: Effect,
    /// Values besides the default that are accepted without a note.
    usual: Vec<&'static str>,
    /// What it means here, and what to do instead: the rest of a sentence, without its end.
    pub meaning: &'static str,
}

static TABLE: LazyLock<Vec<Row>> = LazyLock::new(|| {
    include_str!("served.tsv").lines().filter(|line| !line.starts_with('#')).filter_map(row).collect()
});

fn row(line: &'static str) -> Option<Row> {
    let mut fields = line.split('\t');
    let name = fields.next()?;
    let effect = match fields.next()? {
        "works" => Effect::Works,
        "clients" => Effect::Clients,
        "nothing" => Effect::Nothing,
        "refused" => Effect::Refused,
        _ => return None,
    };
    let usual = fields.next().unwrap_or_default().split('|').filter(|value| !value.is_empty()).collect();
    Some(Row { name, effect, usual, meaning: fields.next().unwrap_or_default() })
}

/// The row of an option by its full name. `None` for names that are not in GlusterFS's table.
pub fn row_of(key: &str) -> Option<&'static Row> {
    TABLE.iter().find(|row| match row.name.strip_suffix('*') {
        Some(start) => key.starts_with(start),
        None => row.name == key,
    })
}

impl Row {
    /// The text for the list of options.
    pub fn description(&self) -> String {
        match self.effect {
            Effect::Works => "As in GlusterFS.".to_owned(),
            Effect::Clients => "For GlusterFS's clients; Mortar's do that work in another way.".to_owned(),
            Effect::Nothing => format!("Changes nothing: {}.", self.meaning),
            Effect::Refused => format!("Not served: {}.", self.meaning),
        }
    }
}

/// Whether the value is GlusterFS's default or one of the row's usual values.
fn is_usual(row: &Row, known: &OptionDefinition, value: &str) -> bool {
    let is_same = |usual: &str| {
        usual.eq_ignore_ascii_case(value) || boolean(usual).is_some_and(|meaning| boolean(value) == Some(meaning))
    };
    // Some names stand for an option of two translators, each with its default.
    let mut defaults = options::all().iter().filter(|other| other.key == known.key).filter_map(OptionDefinition::shown);
    defaults.any(|(default, _)| is_same(default)) || row.usual.iter().any(|usual| is_same(usual))
}

/// Options as they are wanted, sorted by what becomes of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JudgedOptions {
    /// The options that can be set.
    pub taken: Vec<(String, String)>,
    /// One sentence for each refused option.
    pub refused: Vec<String>,
    /// Notes on accepted options that do not do what their names say: one sentence for each reason.
    pub notes: Vec<String>,
}

/// Judges options that are valid. Names may be short.
pub fn judge(wanted: &[(String, String)]) -> JudgedOptions {
    let mut judgement = JudgedOptions::default();
    let mut for_clients = Vec::new();
    let mut without_effect: Vec<(&str, Vec<&str>)> = Vec::new();
    for (key, value) in wanted {
        let known = options::complete(key);
        let row = known.and_then(|known| Some((known, row_of(known.key)?)));
        match row.filter(|(known, row)| !is_usual(row, known, value)) {
            Some((known, row)) if row.effect == Effect::Refused => {
                judgement.refused.push(format!("{} is not served: {}.", known.key, row.meaning));
                continue;
            }
            Some((known, row)) if row.effect == Effect::Clients => for_clients.push(known.key),
            Some((known, row)) if row.effect == Effect::Nothing => {
                match without_effect.iter_mut().find(|(meaning, _)| *meaning == row.meaning) {
                    Some((_, keys)) => keys.push(known.key),
                    None => without_effect.push((row.meaning, vec![known.key])),
                }
            }
            _ => {}
        }
        judgement.taken.push((key.clone(), value.clone()));
    }
    if !for_clients.is_empty() {
        let keys = for_clients.join(", ");
        judgement.notes.push(format!("Only GlusterFS's clients follow {keys}; Mortar's do that work in another way."));
    }
    let of_keys = |(meaning, keys): (&str, Vec<&str>)| {
        format!("{} {} nothing: {meaning}.", keys.join(", "), if keys.len() == 1 { "changes" } else { "change" })
    };
    judgement.notes.extend(without_effect.into_iter().map(of_keys));
    judgement
}

/// One sentence for each option of the volume that Mortar refuses. GlusterFS or an earlier version may have set it.
pub fn unserved(volume: &Volume) -> Vec<String> {
    // Only `volume set` is refused for these.
    let has_command = |key: &str| super::quota::SWITCHES.contains(&key) || key == super::bitrot::BITROT;
    let options = volume.options.iter().filter(|(key, _)| !has_command(key));
    judge(&options.cloned().collect::<Vec<_>>()).refused
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Effect, TABLE, judge, row_of};
    use crate::pool::options::all;

    fn set(key: &str, value: &str) -> super::JudgedOptions {
        judge(&[(key.to_owned(), value.to_owned())])
    }

    #[test]
    fn every_option_has_a_row_and_every_row_an_option() {
        let lines = include_str!("served.tsv").lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(TABLE.len(), lines);
        let used: BTreeSet<&str> =
            all().iter().map(|known| row_of(known.key).unwrap_or_else(|| panic!("{}", known.key)).name).collect();
        let unused: Vec<&str> = TABLE.iter().map(|row| row.name).filter(|name| !used.contains(name)).collect();
        assert_eq!(unused, [] as [&str; 0]);
    }

    /// Scripts set whole lists of options, most of them to their defaults.
    #[test]
    fn a_default_is_taken_without_a_word() {
        for known in all() {
            let Some((default, _)) = known.shown() else { continue };
            let judged = set(known.key, default);
            assert_eq!((judged.refused.len(), judged.notes.len()), (0, 0), "{} {default}", known.key);
        }
    }

    #[test]
    fn who_is_not_served_hears_what_it_means_and_what_to_do() {
        for row in TABLE.iter().filter(|row| row.effect != Effect::Works && row.effect != Effect::Clients) {
            assert!(row.meaning.len() > 10 && !row.meaning.ends_with('.'), "{}: {}", row.name, row.meaning);
        }
        for key in [
            "features.trash",
            "ssl.crl-path",
            "features.worm-file-level",
            "locks.mandatory-locking",
            "features.enforce-mandatory-lock",
            "changelog.changelog",
            "ganesha.enable",
            "cluster.nufa",
            "cluster.halo-enabled",
        ] {
            let value = if key == "locks.mandatory-locking" { "forced" } else { "on" };
            let judged = set(key, value);
            assert!(judged.taken.is_empty(), "{key}");
            assert!(judged.refused[0].starts_with(&format!("{key} is not served: ")), "{:?}", judged.refused);
        }
        assert_eq!(set("network.tcp-window-size", "1MB").refused.len(), 1);
        assert_eq!(set("cluster.server-quorum-type", "server").refused.len(), 1);
        assert_eq!(set("trash", "Enable").refused.len(), 1, "by its short name, in another word for on");
    }

    #[test]
    fn notes_name_the_options_of_one_reason_together() {
        let wanted = [("server.event-threads", "4"), ("server.own-thread", "on"), ("network.ping-timeout", "20")];
        let judged = judge(&wanted.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(judged.taken.len(), 3);
        let note =
            "server.event-threads, server.own-thread change nothing: bricks have a thread for each processor, up to 8.";
        assert_eq!(judged.notes, [note]);
        assert_eq!(
            set("performance.read-ahead", "on").notes,
            ["Only GlusterFS's clients follow performance.read-ahead; Mortar's do that work in another way."]
        );
    }

    #[test]
    fn notes_are_for_the_options_that_nothing_here_reads() {
        assert_eq!(set("ctime.noatime", "off").notes, [] as [&str; 0]);
        assert_eq!(set("transport.keepalive", "off").notes.len(), 1);
        assert_eq!(set("performance.resync-failed-syncs-after-fsync", "on").notes.len(), 1);
    }
}

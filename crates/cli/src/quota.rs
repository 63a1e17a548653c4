//! The words of `volume quota`.

use mortar_api::quota::{ChangeQuota, ListLimits, QuotaAction, Target, Unit};
use mortar_logic::values::byte_size;

use crate::Command;

pub(crate) fn quota(volume: String, words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((&verb, rest)) = words.split_first() else { return Err(String::new()) };
    let unit = if verb.ends_with("-objects") { Unit::Objects } else { Unit::Bytes };
    let action = match (verb, rest) {
        ("enable", []) => QuotaAction::Enable { unit },
        ("disable", []) => QuotaAction::Disable,
        ("list" | "list-objects", paths) => {
            let paths = paths.iter().map(|path| absolute(path)).collect::<Result<_, _>>()?;
            return Ok(Command::ListLimits(ListLimits { volume, unit, paths, of_owners: false }));
        }
        ("list-owners", []) => {
            return Ok(Command::ListLimits(ListLimits { volume, unit, paths: Vec::new(), of_owners: true }));
        }
        ("limit-usage" | "limit-objects" | "limit-user" | "limit-group", [word, hard, soft @ ..]) if soft.len() < 2 => {
            QuotaAction::Limit {
                target: target(verb, word)?,
                unit,
                hard: amount(hard, unit)?,
                soft_percent: soft.first().map(|soft| percent(soft)).transpose()?,
            }
        }
        ("remove" | "remove-objects" | "remove-user" | "remove-group", [word]) => {
            QuotaAction::Remove { target: target(verb, word)?, unit }
        }
        ("default-soft-limit", [value]) => {
            percent(value)?;
            QuotaAction::Set { name: verb.to_owned(), value: (*value).to_owned() }
        }
        ("alert-time" | "soft-timeout" | "hard-timeout", [value]) => {
            QuotaAction::Set { name: verb.to_owned(), value: (*value).to_owned() }
        }
        _ => return Err(String::new()),
    };
    Ok(Command::ChangeQuota(ChangeQuota { volume, action }))
}

pub(crate) fn inode_quota(volume: String, verb: &str) -> Result<Command, String> {
    let action = QuotaAction::Enable { unit: Unit::Objects };
    if verb == "enable" { Ok(Command::ChangeQuota(ChangeQuota { volume, action })) } else { Err(String::new()) }
}

/// Users and groups go by number, because the servers need not know the names that clients use.
fn target(verb: &str, word: &str) -> Result<Target, String> {
    let number = |command| {
        word.parse().map_err(|_| format!("Please enter a number instead of {word}: `{command}` on a client shows it."))
    };
    match verb.rsplit_once('-') {
        Some((_, "user")) => number("id -u NAME").map(Target::User),
        Some((_, "group")) => number("getent group NAME").map(Target::Group),
        _ => absolute(word).map(Target::Path),
    }
}

fn absolute(path: &str) -> Result<String, String> {
    if path.starts_with('/') { Ok(path.to_owned()) } else { Err("Please enter absolute path".to_owned()) }
}

fn amount(word: &str, unit: Unit) -> Result<u64, String> {
    let (amount, example) = match unit {
        Unit::Bytes => (size(word).map(|bytes| bytes as u64), "a size such as 500MB or 1.5GB, in units of 1024"),
        Unit::Objects => (word.parse().ok(), "a number of files and directories"),
    };
    let fits = |amount: &u64| (1..=i64::MAX.unsigned_abs()).contains(amount);
    amount.filter(fits).ok_or_else(|| format!("Please enter a correct value: {word} is not a limit. Give {example}."))
}

/// Also as Mortar prints sizes, and as `du -h` does.
fn size(word: &str) -> Option<f64> {
    let word = word.to_ascii_uppercase();
    byte_size(&word.replace("IB", "B")).or_else(|| byte_size(&format!("{word}B")))
}

fn percent(word: &str) -> Result<u8, String> {
    let percent = word.strip_suffix('%').unwrap_or(word).parse().ok().filter(|percent| *percent <= 100);
    percent.ok_or_else(|| format!("Please enter a correct value: {word} is not a soft limit. Give 0% to 100%."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(line: &str) -> Result<QuotaAction, String> {
        match quota("v".to_owned(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>())? {
            Command::ChangeQuota(change) => Ok(change.action),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn limits_are_read_with_their_units() {
        let limit = |unit, hard, soft_percent| {
            Ok(QuotaAction::Limit { target: Target::Path("/a".to_owned()), unit, hard, soft_percent })
        };
        assert_eq!(action("limit-usage /a 1.5MB 70%"), limit(Unit::Bytes, 3 << 19, Some(70)));
        for size in ["2MiB", "2M", "2mb"] {
            assert_eq!(action(&format!("limit-usage /a {size}")), limit(Unit::Bytes, 2 << 20, None));
        }
        assert_eq!(action("limit-objects /a 100"), limit(Unit::Objects, 100, None));
    }

    #[test]
    fn what_is_no_limit_is_refused_with_an_example() {
        for line in ["/a 10X", "/a 0", "/a -1", "/a 9000PB", "/a many"] {
            assert!(action(&format!("limit-usage {line}")).unwrap_err().contains("such as 500MB"), "{line}");
        }
        assert!(action("limit-objects /a 1KB").unwrap_err().contains("a number of files"));
        assert!(action("limit-usage /a 1MB 101").unwrap_err().contains("0% to 100%"));
        assert!(action("limit-user anna 1MB").unwrap_err().contains("id -u NAME"));
        assert_eq!(action("limit-usage a 1MB").unwrap_err(), "Please enter absolute path");
    }
}

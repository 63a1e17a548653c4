//! A long list in pages. A token is the last id of the page before, so deleting that volume does not spoil it.

use crate::error::{Error, Result};
use crate::rules::ids::FolderId;

pub(crate) struct Page {
    after: Option<FolderId>,
    entries_max: usize,
}

impl Page {
    pub(crate) fn of(max_entries: i32, starting_token: &str) -> Result<Self> {
        let entries_max = match usize::try_from(max_entries) {
            Ok(0) => usize::MAX,
            Ok(count) => count,
            Err(_) => return Err(Error::Invalid { field: "max_entries", why: "it is negative" }),
        };
        let after = match starting_token {
            "" => None,
            token => Some(FolderId::parse(token).ok_or_else(|| Error::Token(token.to_owned()))?),
        };
        Ok(Self { after, entries_max })
    }

    /// Leaves this page of `entries`, and returns the token of the next one, which is empty after the last.
    pub(crate) fn cut<T>(&self, entries: &mut Vec<(FolderId, T)>) -> String {
        entries.retain(|(id, _)| Some(id) > self.after.as_ref());
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let has_more = entries.len() > self.entries_max;
        entries.truncate(self.entries_max);
        entries.last().filter(|_| has_more).map(|(id, _)| id.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(max_entries: i32, token: &str) -> (String, String) {
        let mut entries = ["w/a", "v/c", "v/a"].map(|id| (FolderId::parse(id).unwrap(), id)).to_vec();
        let next = Page::of(max_entries, token).unwrap().cut(&mut entries);
        (entries.iter().map(|(_, id)| *id).collect::<Vec<_>>().join(" "), next)
    }

    #[test]
    fn pages_follow_each_other_and_the_last_has_no_token() {
        assert_eq!(page(0, ""), ("v/a v/c w/a".into(), String::new()));
        assert_eq!(page(2, ""), ("v/a v/c".into(), "v/c".into()));
        assert_eq!(page(1, "v/c"), ("w/a".into(), String::new()));
    }

    #[test]
    fn a_token_outlives_its_volume() {
        assert_eq!(page(1, "v/b"), ("v/c".into(), "v/c".into()));
    }
}

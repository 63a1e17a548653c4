//! The bricks of a set, as one volfile names them.
//!
//! A client with an old volfile does not know of a new copy, so it neither changes nor accuses it. Each client tells
//! the bricks its roster, and a brick with a newer one accuses that copy on the client's behalf (ADR 6).

use std::fmt;
use std::str::FromStr;

use mortar_types::fop::{Fxattrop, Xattrop, XattropOp};
use mortar_types::{Dict, Effect, Gfid, Request, Value, keys};

use super::changelog::{Changelog, Slot};

/// As text: `VERSION,ID=PLACE,ID=PLACE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roster {
    /// See [`crate::pool::Volume::roster_version`].
    pub version: u64,
    /// Each brick's id, and a digest of its place: a brick that replaces another one inherits the id.
    pub bricks: Vec<(String, u32)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("not a roster")]
pub struct BadRoster;

impl FromStr for Roster {
    type Err = BadRoster;

    fn from_str(text: &str) -> Result<Self, BadRoster> {
        let brick = |text: &str| {
            let (id, place) = text.rsplit_once('=')?;
            Some((id.to_owned(), place.parse().ok()?))
        };
        let (version, bricks) = text.split_once(',').ok_or(BadRoster)?;
        let bricks = bricks.split(',').map(brick).collect::<Option<_>>().ok_or(BadRoster)?;
        Ok(Self { version: version.parse().map_err(|_| BadRoster)?, bricks })
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.version)?;
        self.bricks.iter().try_for_each(|(id, place)| write!(f, ",{id}={place}"))
    }
}

impl Roster {
    /// The bricks that `client` has not heard of yet, if there are any.
    pub fn unknown_to(&self, client: &Self) -> Option<UnknownCopies> {
        if client.version >= self.version {
            return None;
        }
        let unknown = self.bricks.iter().filter(|brick| !client.bricks.contains(brick));
        let keys: Vec<_> = unknown.map(|(id, _)| format!("{}{id}", keys::XATTR_AFR_PREFIX)).collect();
        (!keys.is_empty()).then_some(UnknownCopies { keys })
    }
}

/// The copies that a client's changes pass by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnknownCopies {
    /// The names of the marks against them.
    keys: Vec<String>,
}

impl UnknownCopies {
    /// The marks to set once the request has succeeded.
    pub fn accusations(&self, request: &Request) -> Vec<Xattrop> {
        let mark = |slot| Changelog::in_slot(slot, 1);
        let (inodes, counters): ([Option<Gfid>; 2], _) = match request.effect() {
            Effect::Marks if has_other_counters(request) => ([request.gfid(), None], mark(Slot::Metadata)),
            Effect::Reads | Effect::Marks | Effect::Unserved => return Vec::new(),
            Effect::Contents => ([request.gfid(), None], mark(Slot::Data)),
            Effect::Attributes | Effect::Xattrs => ([request.gfid(), None], mark(Slot::Metadata)),
            Effect::Creates | Effect::Links | Effect::Removes | Effect::Renames => {
                let names = <[_; 2]>::from(request.made_and_removed());
                // All names are compared, because the client's own heal may take single ones out of the index.
                (names.map(|name| name.map(|(parent, _)| parent)), mark(Slot::Entry).plus(mark(Slot::Data)))
            }
        };
        let dict = self.keys.iter().fold(Dict::new(), |dict, key| dict.with(key.clone(), value(counters)));
        let accuse = |gfid| Xattrop { gfid, op: XattropOp::AddArray, dict: Some(dict.clone()), xdata: None };
        inodes.into_iter().flatten().map(accuse).collect()
    }

    /// Keeps the client from taking marks against these copies back: it has healed their predecessors at most. The
    /// request also comes to name each mark, because the index goes by the marks that a request names.
    pub fn protect_marks(&self, request: &mut Request) {
        let (Request::Xattrop(Xattrop { op: XattropOp::AddArray, dict: Some(dict), .. })
        | Request::Fxattrop(Fxattrop { op: XattropOp::AddArray, dict: Some(dict), .. })) = request
        else {
            return;
        };
        if !dict.keys().any(|key| key.starts_with(keys::XATTR_AFR_PREFIX) && key != keys::XATTR_AFR_DIRTY) {
            return;
        }
        for key in &self.keys {
            let added = dict.get_bytes(key).and_then(|bytes| Changelog::from_bytes(bytes)).unwrap_or_default();
            let raised = added.0.map(|count| if count.cast_signed() < 0 { 0 } else { count });
            dict.set(key.clone(), value(Changelog(raised)));
        }
    }
}

/// Whether an xattrop has more than marks, such as the size of a sharded file.
pub(super) fn has_other_counters(request: &Request) -> bool {
    let (Request::Xattrop(Xattrop { dict, .. }) | Request::Fxattrop(Fxattrop { dict, .. })) = request else {
        return false;
    };
    dict.iter().flat_map(Dict::keys).any(|key| !key.starts_with(keys::XATTR_AFR_PREFIX))
}

fn value(counters: Changelog) -> Value {
    Value::ptr(counters.to_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use mortar_types::Fd;
    use mortar_types::fop::{Rename, Stat, Write};

    use super::*;

    fn unknown(brick: &str, client: &str) -> Option<UnknownCopies> {
        brick.parse::<Roster>().unwrap().unknown_to(&client.parse().unwrap())
    }

    fn marks(gfid: Gfid, marks: &[(&str, [i32; 3])]) -> Xattrop {
        let dict = marks.iter().fold(Dict::new(), |dict, (id, counts)| {
            dict.with(format!("trusted.afr.{id}"), value(Changelog(counts.map(i32::cast_unsigned))))
        });
        Xattrop { gfid, op: XattropOp::AddArray, dict: Some(dict), xdata: None }
    }

    #[test]
    fn the_text_is_read_as_it_is_written() {
        assert_eq!("7,v-0=1,v-1=22".parse::<Roster>().unwrap().to_string(), "7,v-0=1,v-1=22");
        for text in ["", "7", "7,", "x,a=1", "7,a", "7,a=x"] {
            assert_eq!(text.parse::<Roster>(), Err(BadRoster), "{text}");
        }
    }

    #[test]
    fn only_a_newer_roster_has_unknown_copies() {
        let b = Some(UnknownCopies { keys: vec!["trusted.afr.b".to_owned()] });
        assert_eq!(unknown("2,a=1,b=2", "1,a=1"), b, "added");
        assert_eq!(unknown("2,a=1,b=3", "1,a=1,b=2"), b, "replaced");
        assert_eq!(unknown("2,a=1", "1,a=1,b=2"), None, "removed");
        assert_eq!(unknown("1,a=1,b=2", "2,a=1"), None, "the brick has missed a removal");
    }

    #[test]
    fn a_change_marks_its_file_or_its_directories() {
        let (unknown, [one, two]) = (unknown("2,a=1,b=2", "1,a=1").unwrap(), [Gfid([1; 16]), Gfid([2; 16])]);
        assert_eq!(unknown.accusations(&Write::new(one, Fd(1), 0, "x").into()), [marks(one, &[("b", [1, 0, 0])])]);
        let (old_name, new_name) = ("x".into(), "y".into());
        let rename = Rename { old_parent: one, new_parent: two, old_name, new_name, xdata: None };
        assert_eq!(unknown.accusations(&rename.into()), [two, one].map(|dir| marks(dir, &[("b", [1, 0, 1])])));
        assert_eq!(unknown.accusations(&Stat { gfid: one, xdata: None }.into()), []);
    }

    #[test]
    fn a_new_size_of_a_sharded_file_is_a_change_and_a_mark_is_none() {
        let (unknown, gfid) = (unknown("2,a=1,b=2", "1,a=1").unwrap(), Gfid([1; 16]));
        let dict = Some(Dict::new().with("trusted.glusterfs.shard.file-size", Value::ptr(vec![1; 32])));
        let resize = Xattrop { gfid, op: XattropOp::AddArray64, dict, xdata: None };
        assert_eq!(unknown.accusations(&resize.into()), [marks(gfid, &[("b", [0, 1, 0])])]);
        assert_eq!(unknown.accusations(&marks(gfid, &[("dirty", [1, 0, 0])]).into()), []);
    }

    #[test]
    fn a_client_can_only_raise_the_marks_against_unknown_copies() {
        let mut request = marks(Gfid::ROOT, &[("a", [-1, 0, 0]), ("b", [-1, 2, 0])]).into();
        unknown("2,a=1,b=3,c=4", "1,a=1,b=2").unwrap().protect_marks(&mut request);
        assert_eq!(request, marks(Gfid::ROOT, &[("a", [-1, 0, 0]), ("b", [0, 2, 0]), ("c", [0, 0, 0])]).into());
    }
}

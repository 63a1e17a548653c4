//! What a client's layer tells the layers above it about an outcome.

use bytes::Bytes;

use crate::Dict;

/// Remarks travel with an outcome's xdata, but are no keys of it: no message has them, and no peer can make them up.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Remarks {
    /// A lead has made the change, and no brick will recall what the reply holds.
    pub is_led: bool,
    /// On LK: some brick still lacks the lock.
    pub lacks_lock: bool,
    /// On a failure: see [`crate::Context::takes_volfiles`].
    pub is_outdated: bool,
    /// On LOOKUP and STAT: fewer copies than a quorum have shown the name or inode. It cannot be opened yet, and if its
    /// creation has failed, a heal may remove it.
    pub lacks_quorum: bool,
    /// On a LOOKUP that has found nothing: the copies have lately lost power, and an absent one may have kept the inode.
    pub is_unconfirmed: bool,
    /// On FSYNCDIR: names whose removal a power cut may have undone, and which this replica set lacks now.
    pub still_removed: Vec<Bytes>,
}

static NONE: Remarks = Remarks {
    is_led: false,
    lacks_lock: false,
    lacks_quorum: false,
    is_unconfirmed: false,
    is_outdated: false,
    still_removed: Vec::new(),
};

impl Remarks {
    pub fn of(xdata: Option<&Dict>) -> &Self {
        xdata.and_then(|xdata| xdata.remarks.as_deref()).unwrap_or(&NONE)
    }

    pub fn of_mut(xdata: &mut Option<Dict>) -> &mut Self {
        xdata.get_or_insert_default().remarks.get_or_insert_default()
    }
}

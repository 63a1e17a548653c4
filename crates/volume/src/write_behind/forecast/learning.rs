//! Updates the forecast from the replies to requests that were waited for.

use bytes::Bytes;
use mortar_logic::quota::Notice;
use mortar_types::fop::setattr_valid;
use mortar_types::open_flags::O_ACCMODE;
use mortar_types::{Context, Dict, Errno, Gfid, Outcome, Remarks, Reply, Request, keys};
use tokio::time::Instant;

use super::rights::Caller;
use super::{CreationParameters, Forecast, is_ahead, leads};
use crate::write_behind::names::NameTarget;

/// The parts of a request that are needed to learn from its reply.
pub(in crate::write_behind) enum Lesson {
    /// A CREATE or MKDIR. `gfid` is the one that the request asked for.
    Made {
        parent: Gfid,
        name: Bytes,
        caller: Caller,
        asked: CreationParameters,
        gfid: Option<Gfid>,
    },
    Removed {
        parent: Gfid,
        name: Bytes,
        caller: Caller,
    },
    Renamed {
        old: (Gfid, Bytes),
        new: (Gfid, Bytes),
        caller: Caller,
    },
    Linked {
        parent: Gfid,
        name: Bytes,
        caller: Caller,
    },
    Found {
        parent: Gfid,
        name: Bytes,
    },
    Listed {
        directory: Gfid,
    },
    Written {
        gfid: Gfid,
    },
    /// A STAT or FSTAT.
    Seen {
        gfid: Gfid,
    },
    /// An OPEN for writing.
    Opened,
    OpenedDirectory {
        gfid: Gfid,
        caller: Caller,
    },
    /// A change of the mode.
    Mode,
}

impl Lesson {
    pub(in crate::write_behind) fn of(ctx: &Context, request: &Request) -> Option<Self> {
        let caller = Caller::from(ctx);
        let gfid = |xdata: &Option<Dict>| xdata.as_ref()?.get_gfid(keys::GFID_REQ);
        Some(match request {
            Request::Create(r) => {
                let asked = CreationParameters { is_directory: false, mode: r.mode, umask: r.umask };
                Self::Made { parent: r.parent, name: r.name.clone(), caller, asked, gfid: gfid(&r.xdata) }
            }
            Request::Mkdir(r) => {
                let asked = CreationParameters { is_directory: true, mode: r.mode, umask: r.umask };
                Self::Made { parent: r.parent, name: r.name.clone(), caller, asked, gfid: gfid(&r.xdata) }
            }
            Request::Unlink(r) => Self::Removed { parent: r.parent, name: r.name.clone(), caller },
            Request::Rename(r) => Self::Renamed {
                old: (r.old_parent, r.old_name.clone()),
                new: (r.new_parent, r.new_name.clone()),
                caller,
            },
            Request::Link(r) => Self::Linked { parent: r.new_parent, name: r.new_name.clone(), caller },
            Request::Stat(_) | Request::Fstat(_) => Self::Seen { gfid: request.gfid()? },
            Request::Lookup(r) if r.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::UNCACHED_NAME)) => {
                return None;
            }
            Request::Lookup(r) if !r.name.is_empty() => Self::Found { parent: r.parent, name: r.name.clone() },
            Request::Readdirp(r) => Self::Listed { directory: r.gfid },
            Request::Write(r) => Self::Written { gfid: r.gfid },
            Request::Open(r) if r.flags & O_ACCMODE != 0 => Self::Opened,
            Request::Opendir(r) => Self::OpenedDirectory { gfid: r.gfid, caller },
            Request::Setattr(r) if r.valid & setattr_valid::MODE != 0 => Self::Mode,
            Request::Fsetattr(r) if r.valid & setattr_valid::MODE != 0 => Self::Mode,
            _ => return None,
        })
    }
}

impl Forecast {
    /// Updates the forecast from the reply to a request that was waited for.
    pub(in crate::write_behind) fn learn(&mut self, lesson: Lesson, outcome: &Outcome<Reply>, now: Instant) {
        // Bricks do not recall what a lead has replied, so it must not be remembered.
        if outcome.as_ref().is_ok_and(|reply| Remarks::of(reply.xdata()).is_led) {
            return;
        }
        let limits = outcome.as_ref().map_or(Notice::Unlimited, |reply| Notice::of(reply.xdata()));
        self.has_limits |= limits != Notice::Unlimited;
        self.limits_are_late |= limits == Notice::Late;
        if matches!(limits, Notice::Near | Notice::Crossed) {
            return;
        }
        self.limits_owners |= limits.may_limit_owners();
        match (lesson, outcome) {
            (Lesson::Made { parent, name, caller, asked, gfid }, Ok(reply)) => {
                let (stat, directory) = match reply {
                    Reply::CreateReply(reply) => (&reply.stat, &reply.postparent),
                    Reply::EntryReply(reply) => (&reply.stat, &reply.postparent),
                    _ => return,
                };
                // Another gfid means that the inode existed already.
                if gfid != Some(stat.gfid) {
                    return;
                }
                self.rights.own(&caller, stat.uid, now);
                self.modes.learn(stat);
                self.names.learn(parent, &name, leads(stat), now);
                if self.alone_since(parent).is_some() {
                    if stat.is_dir() {
                        self.names.begin(stat.gfid, now);
                    }
                    self.made.insert(*stat, now);
                }
                self.rights.allow(parent, (directory, limits), caller, now, Some((asked, *stat)));
            }
            (Lesson::Removed { parent, name, caller }, Ok(Reply::ChangeReply(reply))) => {
                self.names.learn(parent, &name, NameTarget::Nowhere, now);
                self.rights.allow(parent, (&reply.post, limits), caller, now, None);
                self.rights.change_old(now);
            }
            (Lesson::Renamed { old, new, caller }, Ok(Reply::RenameReply(reply))) => {
                self.names.learn(old.0, &old.1, NameTarget::Nowhere, now);
                if !reply.stat.gfid.is_null() {
                    self.names.learn(new.0, &new.1, leads(&reply.stat), now);
                }
                self.rights.allow(old.0, (&reply.postoldparent, limits), caller.clone(), now, None);
                self.rights.allow(new.0, (&reply.postnewparent, limits), caller, now, None);
                self.rights.change_old(now);
            }
            (Lesson::Linked { parent, name, caller }, Ok(Reply::EntryReply(reply))) => {
                self.names.learn(parent, &name, leads(&reply.stat), now);
                self.rights.allow(parent, (&reply.postparent, limits), caller, now, None);
                self.rights.linked = Some(now);
            }
            (Lesson::Seen { .. }, Ok(Reply::StatReply(reply))) => self.writable.see(&reply.stat),
            (Lesson::Found { parent, name }, Ok(Reply::LookupReply(reply))) => {
                self.names.learn(parent, &name, leads(&reply.stat), now);
            }
            (Lesson::Found { parent, name }, Err(failure)) if failure.errno == Errno::ENOENT => {
                self.names.learn(parent, &name, NameTarget::Nowhere, now);
            }
            (Lesson::Listed { directory }, Ok(Reply::ReaddirpReply(reply))) => {
                // On several subvolumes a directory is listed without attributes, and must not be taken for a file.
                for entry in
                    reply.entries.iter().filter(|entry| !entry.stat.gfid.is_null() && entry.stat.file_type().is_some())
                {
                    self.names.learn(directory, &entry.entry.name, leads(&entry.stat), now);
                }
            }
            (Lesson::Written { gfid }, Ok(Reply::WriteReply(reply))) if !is_ahead(&reply.post) => {
                self.written = Some(now);
                self.writable.takes_writes(gfid, reply.post.size, now);
            }
            (Lesson::Written { .. }, Err(_)) => self.written = None,
            (Lesson::Mode, Ok(Reply::ChangeReply(reply))) if !reply.post.is_empty() => self.modes.learn(&reply.post),
            (Lesson::OpenedDirectory { gfid, caller }, Ok(_)) => self.rights.opened_by(&caller, gfid),
            (Lesson::Opened, Ok(_)) => self.rights.change_old(now),
            _ => {}
        }
    }
}

//! The events. Each strikes, calls [`Stage::hold`] or [`Stage::under_way`], and undoes what it has broken.

mod bricks;
mod crashes;
mod disks;
mod maintenance;
mod network;
mod options;
mod pauses;
mod spares;
mod stage;

use anyhow::Result;

use crate::clock::Seconds;
pub(crate) use bricks::provide_two_sets;
pub(crate) use disks::back_up;
pub(crate) use stage::{Declined, Stage};

#[rustfmt::skip]
pub(crate) static EVENTS: &[Event] = {
    use Harm::{AllServers, ClientLink, Disk, EachServer, Mount, Network, Nothing, Server, Site};
    use Mark::{
        Accuses, AddsCopy, CutsPower, HarmsOlderPieces, Moves, NeedsBackup, NeedsMover, NeedsNewServer, NeedsOlder,
        NeedsReplicas, NeedsThreeCopies, NeedsTwoSets, Rots, UsesSpare,
    };
    &[
        row("kill-brick", Server, &[], crashes::brick, "A server's bricks are killed, and its daemon starts them again"),
        row("kill-daemon", Server, &[], crashes::daemon, "A server's daemon is killed"),
        row("kill-server", Server, &[], crashes::server, "All processes of a server are killed"),
        row("kill-healer", Nothing, &[NeedsReplicas], crashes::healer, "A healer is killed"),
        row("kill-mover", Nothing, &[NeedsMover], crashes::mover, "A process that moves files is killed"),
        row("kill-mount", Mount, &[], crashes::mount, "A mount is killed"),
        row("power-cut", Server, &[CutsPower], crashes::power_cut, "A server loses power and all that is not synced"),
        row("blackout", AllServers, &[CutsPower], crashes::blackout, "All servers lose power"),
        row("fail-disk", Server, &[CutsPower], disks::fail, "A server's disk answers EIO until the server is started again"),
        row("rot", Nothing, &[NeedsReplicas, Rots], disks::rot, "Bits flip in a server's files, and a scrub begins"),
        row("fill-disk", Server, &[HarmsOlderPieces], disks::fill, "Another program takes all blocks or inodes of a disk"),
        row("cut-server", Server, &[], network::server, "A server is cut off, silently or by a firewall that rejects"),
        row("cut-one-way", Server, &[], network::one_way, "A server can only send, or only receive"),
        row("cut-member", Server, &[], network::member, "A server reaches the clients, but no other server"),
        row("cut-one-path", Server, &[], network::one_path, "One client cannot reach one server"),
        row("cut-site", Site, &[], network::site, "A server and a client reach only each other, as with a mount on that server"),
        row("cut-client", ClientLink, &[], network::client, "A client is cut off"),
        row("cut-daemons", ClientLink, &[], network::daemons, "A client reaches the bricks, but no daemon"),
        row("cut-all", Network, &[], network::all, "The switch restarts"),
        row("pause-server", Server, &[], pauses::server, "All processes of a server stand still"),
        row("pause-site", Site, &[], pauses::site, "A server and a mount stand still together"),
        row("pause-healer", Nothing, &[NeedsReplicas], pauses::healer, "A healer stands still"),
        row("pause-mover", Nothing, &[NeedsMover], pauses::mover, "A process that moves files stands still"),
        row("pause-mount", Mount, &[], pauses::mount, "A mount stands still"),
        row("restart-in-turn", EachServer, &[], maintenance::restart_in_turn, "Each server restarts when the last one is healed"),
        row("upgrade", EachServer, &[NeedsOlder], maintenance::upgrade, "The servers are upgraded from --older"),
        row("heal", Nothing, &[NeedsReplicas], maintenance::full_heal, "A full heal"),
        row("new-keys", Nothing, &[], maintenance::new_keys, "All hosts get new keys"),
        row("grow", Nothing, &[Moves], bricks::grow, "A replica set is added, and the volume is rebalanced"),
        row("shrink", Nothing, &[Moves, NeedsTwoSets], bricks::shrink, "A replica set is emptied and removed, often just after a new one has come"),
        row("grow-by-one", Nothing, &[Moves, NeedsNewServer], bricks::grow_by_one, "The volume grows onto one more server"),
        row("move-bricks", EachServer, &[NeedsNewServer, NeedsThreeCopies], bricks::move_bricks, "A volume of four sets grows onto one more server"),
        row("lose-disk", Server, &[CutsPower, NeedsReplicas, NeedsNewServer, UsesSpare], spares::lose_disk, "A disk fails until a spare has its bricks"),
        row("lose-server", Server, &[CutsPower, NeedsReplicas, NeedsNewServer, UsesSpare], spares::lose_server, "A server is off until a spare has its bricks"),
        row("exchange-disk", Disk, &[NeedsReplicas], bricks::exchange, "A brick starts empty after reset-brick"),
        row("replace-brick", Disk, &[NeedsReplicas], bricks::replace, "A new brick takes the place of another"),
        row("restore-disk", Disk, &[NeedsReplicas, NeedsBackup], disks::restore, "A server's bricks go back to the round's start"),
        row("add-copy", EachServer, &[AddsCopy], bricks::add_copy, "Each replica set gets one more copy, and then loses an old one"),
        row("volume-set", Nothing, &[], options::of_mounts, "Options change, and with them the mounts' graphs"),
        row("throttle", Nothing, &[], options::of_jobs, "The pace of movers and healers changes"),
        row("squash", Nothing, &[Accuses, HarmsOlderPieces], options::squash, "All users are squashed for a while"),
    ]
};

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) name: &'static str,
    pub(crate) harm: Harm,
    marks: &'static [Mark],
    pub(crate) run: fn(&Stage) -> Result<()>,
    pub(crate) about: &'static str,
}

const fn row(
    name: &'static str,
    harm: Harm,
    marks: &'static [Mark],
    run: fn(&Stage) -> Result<()>,
    about: &'static str,
) -> Event {
    Event { name, harm, marks, run, about }
}

impl Event {
    pub(crate) fn has(&self, mark: Mark) -> bool {
        self.marks.contains(&mark)
    }

    /// Whether the aimed server's copy may be an empty brick afterwards.
    pub(crate) fn empties_a_brick(&self) -> bool {
        self.harm == Harm::Disk || self.has(Mark::UsesSpare)
    }
}

/// What an event takes away. This decides which pairs are drawn, and what the judges excuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// Nothing that applications need.
    Nothing,
    /// One server, for a while.
    Server,
    /// The contents of one brick, for good.
    Disk,
    /// One server after the other, with a heal in between.
    EachServer,
    AllServers,
    /// The process of one mount.
    Mount,
    /// The link of one client.
    ClientLink,
    /// One server and one client, as if the client ran on that server.
    Site,
    /// All links.
    Network,
}

impl Harm {
    pub(crate) fn is_of_one_server(self) -> bool {
        matches!(self, Self::Server | Self::Disk)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Disks lose what was not synced.
    CutsPower,
    /// It starts movers.
    Moves,
    /// It can only strike during an event that moves.
    NeedsMover,
    NeedsReplicas,
    /// The aimed server's bricks are saved before the work begins.
    NeedsBackup,
    /// The replica count is one higher for a while.
    AddsCopy,
    NeedsTwoSets,
    NeedsThreeCopies,
    /// The round has a cluster of its own, with one more server than its layout.
    NeedsNewServer,
    /// The pool may give the server's bricks up. It must not do so while they have the only good copy.
    UsesSpare,
    /// See [`crate::rot`].
    Rots,
    /// It reaches the bricks one after the other, so a change may succeed on one copy and leave the other behind.
    Accuses,
    /// The servers begin with the older program.
    NeedsOlder,
    /// The older program's bricks cannot keep sharded files right through it.
    HarmsOlderPieces,
}

/// What was drawn for an event, which uses the parts that it needs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Aim {
    pub(crate) server: usize,
    pub(crate) client: &'static str,
    pub(crate) span: Seconds,
    pub(crate) seed: u64,
}

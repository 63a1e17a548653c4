//! The table of faults: for each its code, its severity, and the text that `mortar explain` prints offline.
//!
//! Codes are for programs, alerts and search engines: they are never renamed, and none is used again for something else.

use mortar_api::status::Severity;

/// Something that can be wrong with a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub code: &'static str,
    /// The usual severity. A finding may be less severe while there is time left.
    pub severity: Severity,
    /// A one-sentence summary that names no particular host, brick or volume.
    pub title: &'static str,
    /// What causes it, what Mortar does about it, what the admin does.
    pub about: &'static str,
}

impl Fault {
    /// The Prometheus alert of this fault: `brick-down` is `MortarBrickDown`.
    pub fn alert(&self) -> String {
        let words = self.code.split('-').map(|word| {
            let mut letters = word.chars();
            letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect::<String>()
        });
        format!("Mortar{}", words.collect::<String>())
    }

    /// The fault with this code, ignoring case. `None` for an unknown code.
    pub fn by_code(code: &str) -> Option<&'static Self> {
        ALL.into_iter().find(|fault| fault.code.eq_ignore_ascii_case(code.trim()))
    }
}

macro_rules! faults {
    ($($name:ident = $severity:ident $code:literal, $title:literal, $about:literal;)*) => {
        $(pub const $name: Fault =
            Fault { code: $code, severity: Severity::$severity, title: $title, about: $about };)*

        /// Every fault, in the order of the manual.
        pub const ALL: [&Fault; [$($code),*].len()] = [$(&$name),*];
    };
}

faults! {
    BRICK_DOWN = Warning "brick-down", "A brick's process does not run, or does not answer.",
        "The node's daemon starts a brick again by itself, with pauses of up to 10 s. A brick that ends at every start says why in \
         its log (/var/log/mortar/bricks) and in 'mortar status'. One that somebody ended on purpose stays down until \
         'mortar volume start VOLUME force'.\n\
         The other bricks of its replica set serve on. What they change meanwhile is copied to it when it returns.";
    DATA_UNREACHABLE = Error "data-unreachable", "No brick of a replica set answers: the files on it cannot be reached.",
        "Applications get errors for these files, and wait for them where a mount allows it. The files come back with the first \
         brick that holds them. Bring the nodes back first, then the bricks: 'mortar volume start VOLUME force'.\n\
         Do not remove the missing bricks from the volume: that gives their files up.";
    WRITE_QUORUM = Error "write-quorum", "Too few bricks of a replica set answer for it to be used.",
        "A replica set works only with a quorum of its bricks, so that two halves of a cut network cannot both write \
         (cluster.quorum-type, cluster.quorum-count). Applications get errors until enough bricks are back.\n\
         If the missing bricks are lost for good, put others in their place: 'mortar volume replace-brick'.";
    NODE_DOWN = Warning "node-down", "A member's host answers, and the node's daemon does not run there.",
        "Its bricks outlive the daemon (mortard) unless they were ended with it. Only the daemon can tell which, so they count as \
         unknown. Nobody starts them again, mounts that begin now do not find them, and the host takes no part in changes of the \
         configuration. It is an error where a volume cannot do without these bricks.\n\
         Start it: 'systemctl start mortard'. If it ends again, /var/log/mortar/mortard.log says why.";
    NODE_SILENT = Warning "node-silent", "A member does not answer at all: it is switched off, hangs, or is cut off.",
        "Seen from here, a host without power and a host without network are the same. Its bricks count as down. Applications go on \
         with the other copies where there are some, and the node is healed when it returns; nothing has to be done for that.\n\
         If it never returns: 'mortar pool replace-node HOST NEW-HOST' puts a new machine in its place.";
    NETWORK_CUT = Warning "network-cut", "Members that run do not reach each other.",
        "A cable, a switch, a route or a firewall is in the way between them. Members talk on TCP port 24008, clients with bricks \
         on 24007 and from 49152 on.\n\
         Clients that reach all bricks go on as usual. The members heal nothing across the cut until it is mended.";
    DISK_FULL = Error "disk-full", "The disk of a brick is full, or nearly.",
        "Bricks refuse new data when only the reserve is left (storage.reserve, 1 % by default); applications get ENOSPC although other \
         bricks may have room. A warning comes when a tenth is left.\n\
         Ways out: delete files; make the file system larger; add bricks and spread the files ('mortar volume add-brick', then \
         'mortar volume rebalance VOLUME start').";
    INODES_FULL = Error "inodes-full", "The file system of a brick has no inodes left, or few.",
        "Nothing can be created there although there is room. ext4 has a fixed number of inodes, chosen when it is made; each file \
         of a volume takes one, and each directory two.\n\
         Ways out: delete files; add bricks; make the file system anew with more inodes (mkfs.ext4 -i 8192) and have the brick \
         filled again ('mortar volume reset-brick').";
    FOLDER_FILLING = Warning "folder-filling", "A folder, user or group is beyond the soft limit of its quota.",
        "Applications go on until it reaches its hard limit. From then on they get EDQUOT for whatever adds to it, and can \
         still delete and rename.\n\
         Ways out: delete files ('mortar du VOLUME PATH' lists the largest folders); raise the limit ('mortar volume quota VOLUME \
         limit-usage PATH SIZE').";
    SNAPSHOT_MISSING = Warning "snapshot-missing", "A brick lacks snapshots that its replica set should have.",
        "The brick was away, got a new disk, or was passed over because a GlusterFS client was writing. It copies them from another \
         brick when its files are healed and the volume has had a moment without such writes.\n\
         'mortar snapshot status' shows which bricks hold each. One that no brick of a set holds is lost: delete it.";
    SCHEDULE_FAILING = Warning "schedule-failing", "A schedule cannot take its snapshot.",
        "A snapshot needs a majority of the pool and of each replica set, no running rebalance, and room below the limit of \
         'mortar snapshot config'. The pool's leader tries again every minute, and deletes no older snapshot meanwhile.";
    RESTORE_UNFINISHED = Error "restore-unfinished", "A restore or a clone has ended half-way.",
        "The volume has a mixture of the snapshot's files and its own. A volume that was stopped for the restore admits no mount until \
         the restore has ended, or until it is stopped and started again.\n\
         Run the restore again, which goes on where it has ended, or restore the snapshot that it took first. Delete a clone, and \
         make it again.";
    MIRROR_FAILING = Warning "mirror-failing", "A mirror cannot send its snapshot.",
        "The other site does not answer on port 24007, one of the two cannot take a snapshot, or both are primaries. The finding \
         says which. The pool's leader tries again every few seconds, and goes on where it has stopped.";
    MIRROR_LATE = Error "mirror-late", "The second site is far behind.",
        "Its newest whole snapshot is older than three intervals and two minutes. The mirror is stopped or fails, or its link is too \
         slow for the changes. 'mortar volume geo-replication status' at the primary says which.\n\
         Meanwhile the primary keeps all that is overwritten or removed. When a disk is 95 % full, it deletes the mirror's \
         snapshot. The next transfer then reads everything at both sites, but still sends only what differs.";
    PROMOTION_UNFINISHED = Error "promotion-unfinished", "A secondary is on its way to becoming the primary.",
        "It first goes back to its last whole snapshot. If the daemon that does so has died, run the command again.";
    DISK_READ_ONLY = Error "disk-read-only", "The file system of a brick is read-only.",
        "Linux does that to a file system that it found damaged or could not write. The brick takes itself out of service, and the other \
         copies serve on.\n\
         Look into 'dmesg' for the reason. After a passing fault of the disk or its cable: unmount, 'fsck', mount; the brick then \
         starts by itself and is healed. A failing disk is replaced: 'mortar volume reset-brick'.";
    DISK_ERRORS = Error "disk-errors", "The disk of a brick fails to read or write.",
        "The brick answers such requests with EIO and takes itself out of service when its health check fails; the other copies \
         serve on.\n\
         Look into 'dmesg' and 'smartctl -a'. Replace the disk soon: 'mortar volume reset-brick VOLUME BRICK start', exchange it, make \
         and mount a file system, 'mortar volume reset-brick VOLUME BRICK BRICK commit'.";
    DISK_ROTS = Warning "disk-rots", "Blocks of a brick did not fit their checksums, and were repaired.",
        "The disk has returned wrong bytes or none, or somebody has changed files in the brick's folder. The brick has taken the right \
         bytes from another copy. The finding stays for a week after the last repair.\n\
         The brick's log names the files. Look into 'dmesg' and 'smartctl -a', and replace a disk on which this recurs: \
         'mortar volume reset-brick'.";
    FILES_DAMAGED = Error "files-damaged", "Files of a brick do not fit their checksums, and no copy has repaired them.",
        "The brick answers EIO for the damaged blocks, and asks the other bricks of its replica set again and again. If one of these is \
         away, bring it back.\n\
         Otherwise no copy has those bytes. 'mortar volume bitrot VOLUME scrub status' names files and ranges. Write them again from a \
         backup, or remove the files, through a mount.";
    DISK_SLOW = Warning "disk-slow", "The disk of a brick takes very long for each request, or does not answer.",
        "Every change waits for the slowest copy, so one slow disk makes the whole volume slow. Common causes: a dying disk that tries \
         again and again, a RAID that is being rebuilt, a neighbour on shared storage.\n\
         'iostat -x 2' shows who uses the disk. Until it is mended, the volume is quicker without that brick: \
         'mortar volume reset-brick VOLUME BRICK start' takes it out, 'commit force' brings it back and heals it.";
    POOL_QUORUM = Error "pool-quorum", "Most members of the pool do not answer: its configuration cannot be changed.",
        "Data is served all the same. Creating, starting or changing volumes waits until more than half of the voting members are \
         back.\n\
         If they are lost for good: 'mortar pool recover' on one that is left makes it the whole pool again.";
    LOG_UNWRITABLE = Warning "log-unwritable", "A member cannot write the pool's log.",
        "Usually the disk of /var/lib/mortar is full. The member serves its data and has no vote until it can write; it takes part again \
         by itself.";
    SPLIT_BRAIN = Error "split-brain", "Copies of a file differ, and nothing says which one is right.",
        "Each copy was changed while the other was away. Applications get EIO for such a file; all others are fine. Nothing is lost, \
         both versions are on their bricks.\n\
         Choose per file: 'mortar volume heal VOLUME split-brain latest-mtime FILE' (or bigger-file, or source-brick). \
         'mortar volume heal VOLUME info' lists them. So that it cannot happen again: three copies, or an arbiter, or a third node in the \
         pool and 'mortar volume set VOLUME cluster.quorum-type witness'.";
    HEAL_STALLED = Warning "heal-stalled", "Something waits for its heal, and nothing moves.",
        "Files have missed changes on some brick, all bricks are there, and the heal makes no progress: the heal daemon is switched \
         off for the volume or does not run, or a brick refuses what it is told.\n\
         'mortar volume heal VOLUME info' has a reason for each file. Until it is mended, these files have fewer good copies than you \
         think: do not take the good brick away.";
    BRICK_NEEDED = Warning "brick-needed", "A brick must not stop yet, although all bricks of its set run.",
        "The others cannot stand in for it: one that was away is not healed or still fenced, or a new one is being filled.\n\
         That ends at most ten seconds after the heal. 'mortar volume heal VOLUME info' shows what is left.";
    CLOCK_SKEW = Warning "clock-skew", "The clocks of members differ by more than a second.",
        "Times of files come from clocks, and programs such as make, rsync and mail servers compare them. Logs of different hosts cannot \
         be read together either.\n\
         Let all hosts follow the same time servers: 'timedatectl set-ntp true' (systemd-timesyncd or chrony).";
    VERSIONS_DIFFER = Warning "versions-differ", "Members or processes run different versions of Mortar.",
        "That works, and is meant for the time of an upgrade: new abilities stay off until all have them. \
         'mortar pool versions' shows who runs what.\n\
         Install the same package everywhere, then 'mortar pool upgrade' gives the bricks the new program one after the other, without \
         an interruption.";
    CERTIFICATE_CHANGED = Warning "certificate-changed", "Where a member should be, a host answers that the pool does not know.",
        "Members prove who they are by certificates of the pool. A host that was installed anew, or whose /var/lib/mortar was lost, has \
         none; a host of another pool has a wrong one. It gets no data until you say so.\n\
         If it is the same host, installed anew: 'mortar peer probe HOST' takes it in again, with its old bricks. If you did not expect \
         this, find out who has the address.";
    ADDRESS_CHANGED = Warning "address-changed", "A member's name leads nowhere, or to another node.",
        "The pool finds members by name. DNS or /etc/hosts was changed on the host that reports this, or the member has a new \
         address there.\n\
         Mend the name on that host ('getent hosts NAME' shows what it has). If the member has another name now: \
         'mortar peer probe NEW-NAME'.";
    CLIENT_REFUSED = Warning "client-refused", "A host asks for a volume and is refused.",
        "The volume's auth.allow does not have its address, or auth.reject has it. Its mount fails or hangs.\n\
         If it may use the volume, add the address: 'mortar volume set VOLUME auth.allow ADDRESS,…'. If not, this is what the option \
         is for; the message goes away when the host stops asking.";
    CLIENT_CUT_OFF = Error "client-cut-off", "A client reaches some bricks of a volume and not others that run.",
        "Whatever this client writes misses the bricks that it does not reach. They are healed, again and again, and until then those \
         copies are old. Usually a firewall lets it to the daemon's port 24007 and not to the bricks' ports (49152 and up), or a \
         route is missing.\n\
         'mortar doctor HOST' on the client tries the ways to a server.";
    KEY_CLONED = Warning "key-cloned", "Several hosts use one key.",
        "They were cloned from one machine or image, with its /var/lib/mortar/host.key. That works until keys are next replaced. Then \
         only the first of them stays in, and the others are refused when they connect again.\n\
         On all but one: unmount, remove that file, and mount again; the mount shows how to let the host in. Containers that share \
         the file itself, not a copy, are not affected.";
    VOLUME_OPEN = Note "volume-open", "Every host that reaches the bricks may use a volume, as root.",
        "GlusterFS's default is auth.allow *, and Mortar keeps it: whoever reaches the servers' ports can read and change everything. \
         That is right in a network of your own. It is a warning when a server has a public address.\n\
         Name the hosts: 'mortar volume set VOLUME auth.allow 10.0.0.*'. Healing and rebalancing by the members are always admitted.";
    REBALANCE_WAITS = Warning "rebalance-waits", "A rebalance or a removal of bricks does not go on.",
        "It was paused, has failed on a node, or waits for a node or a brick that is away. Files stay where they are, and can be used \
         while their bricks serve. Bricks that are to leave may still hold data.\n\
         'mortar volume rebalance VOLUME status' says what waits. 'resume' ends a pause, 'start' goes on after a failure.";
    GROWTH_WAITS = Warning "growth-waits", "The growth of a volume does not go on.",
        "It was paused, a brick is down, or a step has failed and is tried again. The volume can be used, and has the bricks that it \
         has got so far.\n\
         'mortar volume grow VOLUME status' says what it waits for. 'resume' ends a pause, and 'stop' gives the other steps up.";
    REPLACEMENT_DUE = Warning "replacement-due", "A lost brick is about to be replaced by a new one in a spare.",
        "Its disk has failed, or its host has not answered for some time. The other bricks of its replica set will fill the new one. \
         The old brick's files are left alone, and it is not served again.\n\
         If the brick will come back, hold that back: 'mortar pool maintenance on'.";
    REPLACEMENT_HELD = Warning "replacement-held", "A lost brick is not replaced, although the pool has spares.",
        "The brick may have the only good copy of a file, no spare fits, or the pool is being worked on. The finding says which. The \
         pool looks again every few seconds.\n\
         Bring the brick back, or decide yourself: 'mortar volume replace-brick'.";
    SPARE_UNFIT = Warning "spare-unfit", "A spare could not take a brick.",
        "Its folder is missing or lies in a brick, or its disk is not mounted, read-only or failing.\n\
         Mend that, or 'mortar pool spare remove HOST:/DIR' and add another one.";
    MAINTENANCE = Warning "maintenance", "The pool is in maintenance, and changes no brick by itself.",
        "Lost bricks are not replaced, and growths take no further step. Heals and rebalances go on.\n\
         When the work is done: 'mortar pool maintenance off'.";
    REPLICAS_TOGETHER = Warning "replicas-together", "Copies of the same files are on one host.",
        "When this host fails, all its copies are away at once. The volume was made so with 'force'.\n\
         Move one of the bricks to another host: 'mortar volume replace-brick VOLUME OLD NEW commit force'. The volume goes on \
         meanwhile.";
    NO_WITNESS = Note "no-witness", "Nobody decides which of two copies is right when they lose each other.",
        "With two copies each may be changed while the other is away, and then neither is right: a split-brain. A client that was there \
         avoids that where it can. After both servers lost their power it waits for the second one for a minute, so the volume is away \
         for that long if only one comes back.\n\
         A third member of the pool decides, and needs no brick, no disk and hardly any memory: the host that mounts the volume can be \
         it. 'mortar peer probe HOST', then 'mortar volume set VOLUME cluster.quorum-type witness'. After that, one copy is enough, \
         and no two failures split the copies.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_and_found_however_they_are_typed() {
        for fault in ALL {
            assert_eq!(Fault::by_code(&format!(" {} ", fault.code.to_uppercase())), Some(fault));
            assert!(fault.code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'), "{}", fault.code);
            assert!(!fault.about.contains("  "), "{}: a line's end has lost its backslash", fault.code);
        }
        assert_eq!(Fault::by_code("brick-up"), None);
    }

    #[test]
    fn alerts_are_named_after_codes() {
        assert_eq!(BRICK_DOWN.alert(), "MortarBrickDown");
        assert_eq!(DISK_READ_ONLY.alert(), "MortarDiskReadOnly");
    }
}

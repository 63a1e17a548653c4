//! The grammar: every word of `mortar` and `gluster`, from which help, completions and man pages are made.
//!
//! Usage lines are GlusterFS's patterns (`cli/src/cli-cmd-*.c`), which its CLI prints on a wrong argument.

mod processes;

use clap::{Args, Parser, Subcommand};

use crate::access::words::ClientWords;
use crate::snapshot::SnapshotWords;
pub use processes::{Brick, Csi, CsiController, CsiDriver, CsiNode, Daemon, Heald, Rebalance};

/// Mortar holds bricks together: a replicated, self-healing file system that speaks GlusterFS.
#[derive(Parser, Debug)]
#[command(
    name = "mortar",
    version,
    infer_subcommands = true,
    disable_help_subcommand = true,
    after_help = "Anywhere among the words of a command:
  --json             Answer in JSON, as the API has it
  --xml              Answer in GlusterFS's XML
  --yes              Ask nothing (also --mode=script)
  --socket=PATH      The daemon's socket (default /run/mortar/mortard.sock, or MORTAR_SOCKET)
  --remote-host=HOST Have another member of the pool answer
  --timeout=SECONDS  How long to wait for an answer (default 120)"
)]
pub struct Words {
    #[command(subcommand)]
    pub top: Top,
}

#[derive(Subcommand, Debug)]
pub enum Top {
    /// What is wrong in the pool, who suffers and what to do; volumes and nodes. Exits 0 when all is well, 1 on warnings, 2 on errors
    #[command(override_usage = "status [--watch] [--json]")]
    Status,
    /// Explain a code that `mortar status` shows, or list all
    #[command(override_usage = "explain [<CODE>]")]
    Explain { code: Option<String> },
    /// Who keeps the volumes busy now: bricks, clients, files
    #[command(override_usage = "top [<VOLNAME>]")]
    Top { volume: Option<String> },
    /// The size of a folder and of the largest folders in it, on a volume with quota
    #[command(override_usage = "du <VOLNAME> [<PATH>]")]
    Du { volume: String, path: Option<String> },
    /// Show the slow operations of a mount on this machine, and where the time went
    Trace(Trace),
    /// Look at what this host lacks to serve or mount volumes, and whether others are reached
    Doctor(Doctor),
    /// Print the metrics of this machine's mounts for Prometheus, as on clients without a daemon
    Metrics,
    /// Members of the pool
    #[command(subcommand, infer_subcommands = true)]
    Peer(Peer),
    /// The pool as a whole
    #[command(subcommand, infer_subcommands = true)]
    Pool(Pool),
    /// Hosts that may use volumes, and their rights
    #[command(subcommand, infer_subcommands = true)]
    Client(ClientWords),
    /// Volumes
    #[command(subcommand, infer_subcommands = true)]
    Volume(Box<Volume>),
    /// Write what this node knows of the pool into a file, for programs that watch it
    #[command(
        override_usage = "get-state [<daemon>] [[odir </path/to/output/dir/>] [file <filename>]] [detail|volumeoptions]"
    )]
    GetState { words: Vec<String> },
    /// Explain the commands of GlusterFS's command line
    #[command(hide = true, override_usage = "help")]
    Help { surplus: Vec<String> },
    #[command(hide = true, override_usage = "global help")]
    Global { words: Vec<String> },
    /// Snapshots of volumes
    #[command(subcommand, infer_subcommands = true)]
    Snapshot(SnapshotWords),
    #[command(hide = true)]
    NfsGanesha(Unserved),
    /// How much storage bricks would make, and what may fail
    #[command(
        override_usage = "plan [replica=<COUNT>] [arbiter=1] bricks=<BRICK>[,<BRICK>...]",
        after_help = "A BRICK is HOST:SIZE, SIZE (each on a host of its own) or COUNTxSIZE, in the order of volume create. 10G is \
                      10 GiB, 10GB is 10 000 000 000 bytes. Nothing is asked of a daemon.

  mortar plan replica=2 bricks=gfs1:9G,gfs2:9G,gfs3:9G,gfs4:9G
  mortar plan replica=3 bricks=6x2T --json"
    )]
    Plan {
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// What GlusterFS keeps for its own tools
    #[command(subcommand, name = "system::", infer_subcommands = true)]
    System(System),
    /// Take this host over from GlusterFS, while the other hosts and all clients go on
    #[command(
        after_help = "Exit codes: 0 done or ready, 1 not now (something must heal or come back first), 2 not as it is."
    )]
    Adopt(Adopt),
    /// Give this host back to GlusterFS
    #[command(
        after_help = "Exit codes: 0 done or ready, 1 not now (something must heal or come back first), 2 not as it is."
    )]
    Release(Switch),
    /// Run a part of the driver for Kubernetes (CSI)
    #[command(subcommand)]
    Csi(Csi),
    /// Start a whole cluster on this machine: two nodes, volume imap0, mounted
    Quickstart(Quickstart),
    /// Run the node's daemon (mortard)
    Daemon(Daemon),
    /// Mount a volume: mortar mount SERVER:/VOLUME DIR [-o OPTIONS]
    Mount(Mount),
    /// Prepare a disk for a brick
    Brick(BrickWords),
    /// Heal this node's volumes (started by the daemon)
    #[command(hide = true)]
    Heald(Heald),
    /// Do this node's part of a volume's rebalance (started by the daemon)
    #[command(hide = true)]
    Rebalance(Rebalance),
    /// Print a shell's completion script
    #[command(alias = "c")]
    Completions {
        shell: clap_complete::Shell,
        /// The command to complete
        #[arg(long, default_value = "mortar")]
        name: Completed,
    },
    /// Write the man pages into a folder
    Man { folder: std::path::PathBuf },
}

#[derive(Subcommand, Debug)]
pub enum Peer {
    /// Take a host into the pool
    #[command(override_usage = "peer probe { <HOSTNAME> | <IP-address> }")]
    Probe { host: String },
    /// Remove a host that holds no brick from the pool
    #[command(override_usage = "peer detach { <HOSTNAME> | <IP-address> } [force]")]
    Detach { host: String, force: Option<Force> },
    /// On a new node: let a host take it into its pool, after the first hour or from a public address
    #[command(override_usage = "peer accept { <HOSTNAME> | <IP-address> }")]
    Accept { host: String },
    /// Shut a stolen member out at once; its bricks count as down
    #[command(override_usage = "peer revoke { <HOSTNAME> | <IP-address> }")]
    Revoke { host: String },
    /// List the other members and whether they answer
    #[command(override_usage = "peer status")]
    Status,
    #[command(hide = true, override_usage = "peer help")]
    Help { surplus: Vec<String> },
}

#[derive(Subcommand, Debug)]
pub enum Pool {
    /// List all members
    #[command(override_usage = "pool list")]
    List,
    /// Show which program each node runs and which version the pool has
    #[command(override_usage = "pool versions")]
    Versions,
    /// Give the bricks of upgraded nodes the new program, one after the other, and raise the pool's version at the end
    #[command(override_usage = "pool upgrade")]
    Upgrade,
    /// Put a new machine in the place of a member that is lost for good
    #[command(override_usage = "pool replace-node <HOSTNAME> [<NEW-HOSTNAME>] [force] [accept-loss]")]
    ReplaceNode { host: String, words: Vec<String> },
    /// Folders in which the pool makes a new brick by itself when one is lost
    #[command(
        override_usage = "pool spare {add <HOST:/DIR> [force] | remove <HOST:/DIR> | list | wait {disk|host} <TIME>}",
        after_help = "wait sets how long after the failure of a disk (60s) or the loss of a host (30m) its bricks are replaced."
    )]
    Spare { words: Vec<String> },
    /// Keep the pool from replacing and moving bricks by itself, while you work on hosts or disks
    #[command(override_usage = "pool maintenance {on|off}")]
    Maintenance { state: String },
    /// Save the configuration to a file, which holds the pool's keys; `mortard --restore` brings it back
    #[command(override_usage = "pool save <FILE>")]
    Save { file: std::path::PathBuf },
    /// Make this node the whole pool after the others are lost for good
    #[command(override_usage = "pool recover")]
    Recover,
    /// Let only known hosts into a volume, or into each, and encrypt; the hosts that use it now stay in
    #[command(override_usage = "pool secure [<VOLNAME>] [check]")]
    Secure { words: Vec<String> },
    /// Let every host into a volume again, without encryption
    #[command(override_usage = "pool open <VOLNAME>")]
    Open { volume: String },
    /// Have all members and clients replace their keys now, so that copies of them open nothing
    #[command(override_usage = "pool rotate")]
    Rotate,
    /// Show who has changed what, and who was let in or refused
    #[command(override_usage = "pool audit [<COUNT>]")]
    Audit {
        #[arg(default_value_t = 100)]
        count: usize,
    },
}

/// Commands that have completions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Completed {
    Mortar,
    Gluster,
}

/// The literal word `force`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Force {
    Force,
}

#[derive(Subcommand, Debug)]
pub enum Volume {
    /// Create a volume from bricks
    #[command(
        override_usage = "volume create <NEW-VOLNAME> [[replica <COUNT> [arbiter <COUNT>]]|[replica 2 thin-arbiter 1]] [disperse [<COUNT>]] [disperse-data <COUNT>] [redundancy <COUNT>] [transport <tcp|rdma|tcp,rdma>] <NEW-BRICK> <TA-BRICK>... [force]"
    )]
    Create {
        name: String,
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// Start a volume: its bricks are served
    #[command(override_usage = "volume start <VOLNAME> [force]")]
    Start { name: String, force: Option<Force> },
    /// Stop a volume: its data is not reachable until it is started
    #[command(override_usage = "volume stop <VOLNAME> [force]")]
    Stop { name: String, force: Option<Force> },
    /// Forget a stopped volume; its bricks keep their files
    #[command(override_usage = "volume delete <VOLNAME>")]
    Delete { name: String },
    /// Describe volumes
    #[command(override_usage = "volume info [all|<VOLNAME>]")]
    Info { name: Option<String> },
    /// Show the processes of volumes
    #[command(
        override_usage = "volume status [all | <VOLNAME> [nfs|shd|<BRICK>|quotad]] [detail|clients|mem|inode|fd|callpool|tasks|client-list]"
    )]
    Status { words: Vec<String> },
    /// List volume names
    #[command(override_usage = "volume list")]
    List {
        #[arg(hide = true)]
        surplus: Vec<String>,
    },
    /// Set options
    #[command(override_usage = "volume set <VOLNAME> <KEY> <VALUE>")]
    Set {
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// Show the value of an option or of all
    #[command(override_usage = "volume get <VOLNAME|all> <key|all>")]
    Get { name: String, key: String },
    /// Return options to their defaults
    #[command(override_usage = "volume reset <VOLNAME> [option] [force]")]
    Reset { name: String, words: Vec<String> },
    /// Heal a volume, or show what is to be healed
    #[command(
        override_usage = "volume heal <VOLNAME> [enable | disable | full |statistics [heal-count [replica <HOSTNAME:BRICKNAME>]] |info [summary | split-brain] |split-brain {bigger-file <FILE> | latest-mtime <FILE> |source-brick <HOSTNAME:BRICKNAME> [<FILE>]} |granular-entry-heal {enable | disable}]"
    )]
    Heal { name: String, words: Vec<String> },
    /// Add bricks: more room, or with a higher replica count more copies
    #[command(
        override_usage = "volume add-brick <VOLNAME> [<replica> <COUNT> [arbiter <COUNT>]] <NEW-BRICK> ... [force]"
    )]
    AddBrick { name: String, words: Vec<String> },
    /// Grow onto one more server or disk, or several: show the plan, and carry it out while applications work
    #[command(
        override_usage = "volume grow <VOLNAME> {<HOST:/DIR> ... [force] [dry-run] | status | watch | pause | resume | stop}",
        after_help = "Name a folder on each new disk. The new bricks are made in it, and beside the present ones."
    )]
    Grow { name: String, words: Vec<String> },
    /// Move everything off bricks, then let them go
    #[command(
        override_usage = "volume remove-brick <VOLNAME> [replica <COUNT>] <BRICK> ... <start|stop|status|commit|force>",
        after_help = "With accept-loss as the last word, a brick leaves even if the other copies lack some of its changes."
    )]
    RemoveBrick { name: String, words: Vec<String> },
    /// Put another brick in the place of one
    #[command(
        override_usage = "volume replace-brick <VOLNAME> <SOURCE-BRICK> <NEW-BRICK> {commit force}",
        after_help = "With accept-loss as the last word, a brick leaves even if the other copies lack some of its changes."
    )]
    ReplaceBrick { name: String, words: Vec<String> },
    /// Take a brick out of service and bring it back
    #[command(
        override_usage = "volume reset-brick <VOLNAME> <SOURCE-BRICK> {{start} | {<NEW-BRICK> commit}}",
        after_help = "stop in the place of start puts the brick back with its contents. \
                      With accept-loss as the last word, a brick leaves even if the other copies lack some of its changes."
    )]
    ResetBrick { name: String, words: Vec<String> },
    /// Spread the files over all bricks
    #[command(
        override_usage = "volume rebalance <VOLNAME> {{fix-layout start} | {start [force]|stop|status}}",
        after_help = "start also takes path=/DIR (only what is below it) and dry-run (counts only); pause and resume hold a \
                      rebalance and let it go on; watch shows its status until it has ended."
    )]
    Rebalance { name: String, words: Vec<String> },
    /// Limit the bytes or the files of folders, users and groups
    #[command(
        override_usage = "volume quota <VOLNAME> {enable|disable|list [<path> ...]| list-objects [<path> ...] | remove <path>| remove-objects <path> | default-soft-limit <percent>}
volume quota <VOLNAME> {limit-usage <path> <size> [<percent>]}
volume quota <VOLNAME> {limit-objects <path> <number> [<percent>]}
volume quota <VOLNAME> {alert-time|soft-timeout|hard-timeout} {<time>}",
        after_help = "For the files of a user or group, by number: limit-user <uid> <size> [<percent>], limit-group, remove-user <uid>, \
                      remove-group and list-owners."
    )]
    Quota {
        name: String,
        #[arg(allow_hyphen_values = true)]
        words: Vec<String>,
    },
    #[command(hide = true, override_usage = "volume inode-quota <VOLNAME> enable")]
    InodeQuota { name: String, verb: String },
    /// Compare the replicas of a volume beyond what the changelogs say; reads only
    #[command(override_usage = "volume verify <VOLNAME>")]
    Verify { name: String },
    #[command(hide = true, override_usage = "volume help")]
    Help { surplus: Vec<String> },
    // GlusterFS's other commands. They are declared so that abbreviations mean the same as in GlusterFS; those that are
    // not served are answered with a message.
    /// Count the calls to a volume's bricks, and how long they take
    #[command(
        override_usage = "volume profile <VOLNAME> {start|info [peek|incremental [peek]|cumulative|clear]|stop} [nfs]"
    )]
    Profile { name: String, words: Vec<String> },
    /// List the files of a volume that are used most
    #[command(
        override_usage = "volume top <VOLNAME> {open|read|write|opendir|readdir|clear} [nfs|brick <brick>] [list-cnt <value>] | {read-perf|write-perf} [bs <size> count <count>] [brick <brick>] [list-cnt <value>]"
    )]
    Top { name: String, words: Vec<String> },
    #[command(hide = true)]
    Statedump(Unserved),
    /// Have bricks begin new log files
    #[command(override_usage = "volume log <VOLNAME> rotate [BRICK]")]
    Log { words: Vec<String> },
    /// Nothing to do: members have the same configuration by themselves
    #[command(hide = true, override_usage = "volume sync <HOSTNAME> [all|<VOLNAME>]")]
    Sync { host: String, volume: Option<String> },
    #[command(hide = true)]
    Barrier(Unserved),
    /// Take the locks on a file or directory from the clients that hold them
    #[command(
        override_usage = "volume clear-locks <VOLNAME> <path> kind {blocked|granted|all} {inode [range]|entry [basename]|posix [range]}"
    )]
    ClearLocks { name: String, path: String, words: Vec<String> },
    /// Keep checksums of all contents, and repair what does not fit them
    #[command(override_usage = "volume bitrot <VOLNAME> {enable|disable}
volume bitrot <VOLNAME> signing-time <time-in-secs>
volume bitrot <VOLNAME> signer-threads <count>
volume bitrot <volname> scrub-throttle {lazy|normal|aggressive}
volume bitrot <volname> scrub-frequency {hourly|daily|weekly|biweekly|monthly}
volume bitrot <volname> scrub {pause|resume|status|ondemand}")]
    Bitrot { name: String, words: Vec<String> },
    /// Mirror a volume to a second site, fail over to it, and go back
    #[command(override_usage = "volume geo-replication <VOLNAME> <HOST>::<VOLNAME> create [push-pem] [force]
volume geo-replication <VOLNAME> accept <CODE>
volume geo-replication <VOLNAME> [<HOST>::<VOLNAME>] {start|stop|pause|resume|delete} [force]
volume geo-replication <VOLNAME> [<HOST>::<VOLNAME>] config [[!]{interval|bandwidth|checkpoint} [<value>]]
volume geo-replication <VOLNAME> [<HOST>::<VOLNAME>] {promote|demote|failback|switchover} [force]
volume geo-replication [<VOLNAME> [<HOST>::<VOLNAME>]] status [detail]")]
    GeoReplication {
        #[arg(allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

/// The words of a command that is not served.
#[derive(Args, Debug, Clone)]
pub struct Unserved {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

#[derive(Subcommand, Debug)]
pub enum System {
    /// Print a volume's client volfile
    #[command(override_usage = "system:: getspec <VOLNAME>")]
    Getspec { name: String },
    /// Print this node's uuid
    #[command(override_usage = "system:: uuid get")]
    Uuid { get: Option<String> },
    /// Do nothing: a mirror needs no keys for ssh
    #[command(hide = true, override_usage = "system:: execute gsec_create")]
    Execute { words: Vec<String> },
}

#[derive(Args, Debug, Clone)]
pub struct Doctor {
    /// Hosts to try the ways to, port by port
    pub hosts: Vec<String>,
    /// Also write a report for people who help: no contents, no secrets, no names of users' files
    #[arg(long, value_name = "FILE")]
    pub report: Option<std::path::PathBuf>,
    #[arg(long)]
    pub json: bool,
    /// The daemon's socket
    #[arg(long, value_name = "PATH")]
    pub socket: Option<std::path::PathBuf>,
}

#[derive(Args, Debug, Clone)]
pub struct Adopt {
    #[command(flatten)]
    pub switch: Switch,
    /// With --check: judge a copy of /var/lib/glusterd, without looking at bricks or other hosts
    #[arg(long, value_name = "DIR", requires = "check")]
    pub from: Option<std::path::PathBuf>,
}

/// What `adopt` and `release` have in common.
#[derive(Args, Debug, Clone)]
pub struct Switch {
    /// Change nothing; list what was found, each with a verdict and what to do
    #[arg(long)]
    pub check: bool,
    /// With --check: answer in JSON
    #[arg(long, requires = "check")]
    pub json: bool,
    /// How long to heal and to wait for other hosts before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", conflicts_with = "check")]
    pub wait: u32,
    /// Go on after that time, although applications may get errors while this host's bricks are down
    #[arg(long, conflicts_with = "check")]
    pub force: bool,
}

#[derive(Args, Debug, Clone)]
pub struct Trace {
    /// Where the volume is mounted; not needed when there is one mount
    pub directory: Option<std::path::PathBuf>,
    /// Show what takes longer
    #[arg(long, default_value_t = 10, value_name = "MILLISECONDS")]
    pub slower: u64,
    /// End after so long instead of at Ctrl-C
    #[arg(long = "for", value_name = "SECONDS")]
    pub seconds: Option<u64>,
    /// One JSON object a line
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug, Clone)]
pub struct Quickstart {
    /// Where the two nodes keep everything
    #[arg(long, default_value = "/tmp/mortar-quickstart")]
    pub dir: std::path::PathBuf,
    /// Stop what runs, unmount and remove the folder
    #[arg(long)]
    pub clean: bool,
}

#[derive(Args, Debug, Clone)]
pub struct Mount {
    /// What mount(8) would pass to mount.glusterfs
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    pub words: Vec<String>,
}

/// `mortar brick prepare …`, or the options with which the daemon starts a brick's process.
#[derive(Args, Debug, Clone)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BrickWords {
    #[command(subcommand)]
    pub task: Option<BrickTask>,
    #[command(flatten)]
    pub serve: Option<Brick>,
}

#[derive(Subcommand, Debug, Clone)]
pub enum BrickTask {
    /// Make a disk a mounted file system with a brick folder: partition, format, fstab, mount
    Prepare(Prepare),
}

#[derive(Args, Debug, Clone)]
pub struct Prepare {
    /// A whole disk, which gets a GPT, or a partition, which is used as it is
    pub device: std::path::PathBuf,
    /// Make the brick a logical volume
    #[arg(long)]
    pub lvm: bool,
    /// With --lvm: how much of the volume group to leave for snapshots
    #[arg(long, requires = "lvm", default_value = "10%", value_name = "SHARE")]
    pub spare: String,
    #[arg(long, default_value = "ext4", value_name = "TYPE")]
    pub fs: BrickFileSystem,
    /// Where to mount it, now and at boot
    #[arg(long, value_name = "DIR")]
    pub mount: std::path::PathBuf,
    /// The brick's folder, below the mount point
    #[arg(long, default_value = "brick", value_name = "NAME")]
    pub brick: std::path::PathBuf,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    /// Also when the device is mounted or holds something, which is then destroyed
    #[arg(long)]
    pub force: bool,
    /// Show what would be done, and do nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The table of file systems to add the mount to
    #[arg(long, default_value = "/etc/fstab", value_name = "FILE")]
    pub fstab: std::path::PathBuf,
}

/// File systems that a brick may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum BrickFileSystem {
    Ext4,
    Xfs,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_grammar_is_sound() {
        Words::command().debug_assert();
    }

    fn brick(words: &str) -> Result<BrickWords, clap::Error> {
        match Words::try_parse_from(words.split(' '))?.top {
            Top::Brick(brick) => Ok(brick),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn brick_is_both_a_task_and_a_process() {
        let prepare = brick("mortar brick prepare /dev/vdb --lvm --mount /srv/gfs --dry-run").unwrap();
        let Some(BrickTask::Prepare(prepare)) = prepare.task else { panic!("prepare is a task") };
        assert_eq!((prepare.spare.as_str(), prepare.fs), ("10%", BrickFileSystem::Ext4));

        let process = "mortar brick --volfile v --listen ::1 --port 1 --control c --pid-file p --log-file l \
                       --node-uuid 00000000-0000-4000-8000-000000000000";
        let serve = brick(&process.split_whitespace().collect::<Vec<_>>().join(" ")).unwrap();
        assert!(serve.task.is_none() && serve.serve.is_some());

        assert!(brick("mortar brick --volfile v").is_err(), "the process needs all its options");
        assert!(brick("mortar brick prepare /dev/vdb --mount /srv/gfs --spare 10%").is_err(), "--spare wants --lvm");
    }

    #[test]
    fn words_may_be_abbreviated_while_unique() {
        assert!(Words::try_parse_from(["mortar", "pe", "st"]).is_ok());
        assert!(Words::try_parse_from(["mortar", "vol", "li"]).is_ok());
        assert!(Words::try_parse_from(["mortar", "vo", "st", "imap0"]).is_err());
    }
}

//! The arguments of the processes that serve: the daemon, those that it starts, and the driver for Kubernetes.

use clap::{Args, Subcommand};

#[derive(Args, Debug, Clone)]
pub struct Daemon {
    #[arg(long, default_value = "/var/lib/mortar")]
    pub data_dir: std::path::PathBuf,
    #[arg(long, default_value = "/run/mortar")]
    pub run_dir: std::path::PathBuf,
    #[arg(long, default_value = "/var/log/mortar")]
    pub log_dir: std::path::PathBuf,
    /// The address to serve on [default: all, of IPv6 and IPv4]
    #[arg(long)]
    pub listen: Option<std::net::IpAddr>,
    /// GlusterFS's port: volfiles and the brick port map
    #[arg(long, default_value_t = 24007)]
    pub port: u16,
    /// The pool's own port (mutual TLS)
    #[arg(long, default_value_t = 24008)]
    pub peer_port: u16,
    /// Where the console and the metrics are served: ADDRESS:PORT, or off [default: port 24010, to this machine only]
    #[arg(long, value_name = "WHERE")]
    pub web: Option<String>,
    /// How long private hosts need no approval to mount a new volume or to probe this node: a time, shut, or none for no door at all
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub door: String,
    /// How often the pool's hosts replace their keys, while this node leads it; or "never"
    #[arg(long, value_name = "TIME", default_value = "365d")]
    pub rotate: String,
    /// Stay in the foreground
    #[arg(long, short = 'N')]
    pub no_daemon: bool,
    /// Also write the daemon's process id here once it serves
    #[arg(long, short = 'p', value_name = "FILE")]
    pub pid_file: Option<std::path::PathBuf>,
    /// A second place where the command line finds the daemon (GlusterFS's `glusterd-sockfile`)
    #[arg(long, hide = true, value_name = "FILE")]
    pub glusterd_sock: Option<std::path::PathBuf>,
    /// The daemon's own log; - is standard error, journal the systemd journal [default: mortard.log in the log folder]
    #[arg(long, short = 'l', value_name = "FILE")]
    pub log_file: Option<std::path::PathBuf>,
    /// ERROR, WARNING, INFO, DEBUG or TRACE
    #[arg(long, short = 'L', default_value = "INFO")]
    pub log_level: String,
    /// Instead of running the daemon, bring back a configuration that `mortar pool save` has saved
    #[arg(long, value_name = "FILE")]
    pub restore: Option<std::path::PathBuf>,
    /// Instead of running the daemon, end the bricks and healers that outlived it
    #[arg(long)]
    pub end_bricks: bool,
}

/// Serve one brick (started by the daemon).
#[derive(Args, Debug, Clone)]
pub struct Brick {
    #[arg(long, hide = true)]
    pub volfile: std::path::PathBuf,
    #[arg(long, hide = true)]
    pub listen: std::net::IpAddr,
    #[arg(long, hide = true)]
    pub port: u16,
    #[arg(long, hide = true)]
    pub control: std::path::PathBuf,
    #[arg(long, hide = true)]
    pub pid_file: std::path::PathBuf,
    #[arg(long, hide = true)]
    pub log_file: std::path::PathBuf,
    #[arg(long, hide = true)]
    pub node_uuid: uuid::Uuid,
    /// The brick's folder. The process has it from the volfile; whoever looks for GlusterFS's process goes by this option.
    #[arg(long, hide = true)]
    pub brick_name: Option<std::path::PathBuf>,
    /// Where volfiles come from, HOST:PORT: with the next two, the brick makes changes on all copies for clients that ask it to.
    #[arg(long, hide = true, requires_all = ["volume", "brick_id"])]
    pub server: Option<String>,
    #[arg(long, hide = true)]
    pub volume: Option<String>,
    /// What volfiles call the brick.
    #[arg(long, hide = true)]
    pub brick_id: Option<String>,
}

#[derive(Subcommand, Debug, Clone)]
pub enum Csi {
    /// Make, expand and delete Kubernetes's volumes, as folders of Mortar's volumes
    Controller(CsiController),
    /// Give the pods of this node their volumes
    Node(CsiNode),
    /// Hold this node's mounts, so that they outlive a restart of `mortar csi node`
    Keeper {
        /// Where to listen for `mortar csi node`
        #[arg(long, value_name = "PATH")]
        socket: std::path::PathBuf,
    },
    /// Serve one mount (started by the keeper and the controller)
    #[command(hide = true)]
    Mount { source: String, directory: std::path::PathBuf, options: Vec<String> },
}

/// What the controller and the nodes of one driver have in common.
#[derive(Args, Debug, Clone)]
pub struct CsiDriver {
    /// Where to listen, as unix:///PATH [default: the variable CSI_ENDPOINT]
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Servers of the pool, asked in this order
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', required = true)]
    pub servers: Vec<String>,
    /// The driver's name in Kubernetes; each pool needs its own
    #[arg(long, default_value = "mortar.csi")]
    pub name: String,
    /// The folder for what this process keeps on its machine
    #[arg(long, value_name = "PATH")]
    pub state_dir: std::path::PathBuf,
}

#[derive(Args, Debug, Clone)]
pub struct CsiController {
    #[command(flatten)]
    pub driver: CsiDriver,
    /// Mortar's volumes that hold the folders; the first is the default
    #[arg(long, value_name = "VOLUME,...", value_delimiter = ',', required = true)]
    pub volumes: Vec<String>,
    /// How much of a volume's size all claims may add up to; more than 100 overcommits
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub claim_percent: u32,
}

#[derive(Args, Debug, Clone)]
pub struct CsiNode {
    #[command(flatten)]
    pub driver: CsiDriver,
    /// This node's name in Kubernetes
    #[arg(long, value_name = "NAME")]
    pub node_id: String,
    /// The name or address that this node has in the names of bricks [default: the node's name]
    #[arg(long, value_name = "HOST")]
    pub brick_host: Option<String>,
    /// The socket of `mortar csi keeper`
    #[arg(long, value_name = "PATH")]
    pub keeper: std::path::PathBuf,
    /// The least time between two counts of what a volume holds; 0 never counts
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub count_every: u32,
}

#[derive(Args, Debug, Clone)]
pub struct Heald {
    /// The volfile server, HOST:PORT
    #[arg(long)]
    pub server: String,
    #[arg(long = "volume")]
    pub volumes: Vec<String>,
    #[arg(long)]
    pub control: std::path::PathBuf,
    #[arg(long)]
    pub pid_file: std::path::PathBuf,
    #[arg(long)]
    pub log_file: std::path::PathBuf,
    #[arg(long)]
    pub node_uuid: uuid::Uuid,
}

#[derive(Args, Debug, Clone)]
pub struct Rebalance {
    /// The volfile server, HOST:PORT
    #[arg(long)]
    pub server: String,
    #[arg(long)]
    pub volume: String,
    /// fix-layout, rebalance, force or decommission
    #[arg(long)]
    pub mode: mortar_api::rebalance::Mode,
    /// What the job is known by in the pool
    #[arg(long)]
    pub task: uuid::Uuid,
    /// Only this directory and what is below it
    #[arg(long)]
    pub path: Option<String>,
    /// Count what would move
    #[arg(long)]
    pub dry_run: bool,
    /// Where the job goes on after this process
    #[arg(long)]
    pub checkpoint: std::path::PathBuf,
    #[arg(long)]
    pub control: std::path::PathBuf,
    #[arg(long)]
    pub pid_file: std::path::PathBuf,
    #[arg(long)]
    pub log_file: std::path::PathBuf,
    #[arg(long)]
    pub node_uuid: uuid::Uuid,
}

//! From a brick volfile to the options of each layer. Option names are GlusterFS's, so that a volfile of either daemon
//! can be served; options without a meaning here are ignored, as GlusterFS ignores unknown ones.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use mortar_api::bitrot::{ScrubFrequency, ScrubSettings, ScrubThrottle};
use mortar_logic::guard::{BadGuardOption, Guard, KEY_FILE};
use mortar_logic::locks;
use mortar_logic::protection::Protection;
use mortar_logic::quota::QuotaTerms;
use mortar_logic::replicate::roster::Roster;
use mortar_logic::snapshot::SnapshotTerms;
use mortar_logic::values::{boolean, byte_size};
use mortar_rpc::tls::{CertificateFiles, HostKey};
use mortar_types::Gfid;
use mortar_wire::volfile::{Volfile, VolfileVolume};

use crate::auth::{AddressList, Rules};
use crate::squash::{Squash, SquashWho};
use crate::store::{ModeRule, Reserve, StoreOptions, SumsOptions};
use crate::upcall;

/// The options of a brick process.
#[derive(Clone)]
pub struct BrickOptions {
    /// The name clients ask for (`remote-subvolume`): the brick's path.
    pub name: String,
    pub store: StoreOptions,
    /// Keeps names and attributes, but no contents.
    pub is_arbiter: bool,
    pub locks: locks::Config,
    pub upcall: upcall::UpcallOptions,
    pub server: ServerOptions,
}

/// Options of `protocol/server` and of the layers that the server itself stands for here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerOptions {
    pub auth: Rules,
    /// Who is let in, if the volume is secured.
    pub guard: Option<Guard>,
    /// The key of the brick's host. With it, clients may speak TLS.
    pub key: Option<HostKey>,
    /// `server.ssl`: every client must speak GlusterFS's TLS, and keys have no part.
    pub certificates: Option<CertificateFiles>,
    /// `server.dynamic-auth`: when the rules change, clients that are no longer allowed are disconnected.
    pub dynamic_auth: bool,
    /// `features.read-only`, `features.worm`: what ordinary callers may not change.
    pub protection: Protection,
    pub squash: Squash,
    /// The highest number among the volume's bricks, for mounts that reach no daemon.
    pub newest_brick: Option<u32>,
    /// See [`mortar_types::keys::IPC_BRICKS_DIGEST`].
    pub bricks_digest: Option<u32>,
    pub roster: Option<Roster>,
    /// `server.manage-gids`: the brick looks up its callers' groups and caches the answer for this long
    /// (`server.gid-timeout`).
    pub manage_gids: Option<Duration>,
    /// `rpc.outstanding-rpc-limit`; `None`: no limit.
    pub outstanding_max: Option<usize>,
    pub keepalive_idle: Duration,
    pub keepalive_interval: Duration,
    pub keepalive_count: u32,
    /// `transport.tcp-user-timeout`; zero: the kernel's rule.
    pub user_timeout: Duration,
}

/// Why a volfile describes no brick.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OptionsError {
    #[error("the volfile has no volume of type {0}; it must be a brick's volfile")]
    NoLayer(&'static str),
    #[error("volume \"{volume}\": option {option} is missing")]
    Missing { volume: String, option: &'static str },
    #[error("volume \"{volume}\": option {option} is \"{value}\", which is not {expected}")]
    Invalid { volume: String, option: String, value: String, expected: &'static str },
    #[error(transparent)]
    Guard(#[from] BadGuardOption),
    #[error("{0}")]
    Key(String),
}

impl BrickOptions {
    /// Reads a parsed volfile. `node_uuid` is the `glusterd-uuid` that the daemon gives on the command line.
    pub fn from_volfile(volfile: &Volfile, node_uuid: Option<Gfid>) -> Result<Self, OptionsError> {
        let server = Layer::need(volfile, "protocol/server")?;
        let name = server.0.subvolumes.first().ok_or_else(|| server.missing("subvolumes"))?.clone();
        let store = store_options(volfile, node_uuid)?;
        Ok(Self {
            is_arbiter: Layer::find(volfile, "features/arbiter").is_some(),
            locks: locks_options(volfile)?,
            upcall: upcall::UpcallOptions { is_replica: store.lists_changes, ..upcall_options(volfile)? },
            store,
            server: server_options(volfile, &server, &name)?,
            name,
        })
    }
}

fn store_options(volfile: &Volfile, node_uuid: Option<Gfid>) -> Result<StoreOptions, OptionsError> {
    let layer = Layer::need(volfile, "storage/posix")?;
    let root = PathBuf::from(layer.0.option("directory").ok_or_else(|| layer.missing("directory"))?);
    let volume_id = layer.parsed("volume-id", "a UUID")?.ok_or_else(|| layer.missing("volume-id"))?;
    let mut options = StoreOptions::new(root, volume_id);
    options.name.clone_from(&layer.0.name);
    options.node_uuid = layer.parsed("glusterd-uuid", "a UUID")?.or(node_uuid);
    if let Some(hostname) = layer.0.option("hostname") {
        hostname.clone_into(&mut options.hostname);
    }
    options.node_uuid_pathinfo = layer.switch("node-uuid-pathinfo", false)?;
    if let Some(reserve) = layer.reserve()? {
        options.reserve = reserve;
    }
    options.ctime = layer.switch("ctime", options.ctime)?;
    options.gfid2path = layer.switch("gfid2path", options.gfid2path)?;
    options.max_hardlinks = layer.number("max-hardlinks", options.max_hardlinks)?;
    options.health_check_interval = layer.seconds("health-check-interval", options.health_check_interval)?;
    options.health_check_timeout = layer.seconds("health-check-timeout", options.health_check_timeout)?;
    options.owner_uid = layer.owner("brick-uid")?;
    options.owner_gid = layer.owner("brick-gid")?;
    options.file_modes = layer.modes("create-mask", "force-create-mode")?;
    options.directory_modes = layer.modes("create-directory-mask", "force-directory-mode")?;
    options.shared_brick_count = layer.number("shared-brick-count", options.shared_brick_count)?.max(1);
    if layer.switch("disable-landfill-purge", false)? {
        options.landfill_purge_interval = None;
    }
    if let Some(index) = Layer::find(volfile, "features/index") {
        index.list("xattrop-pending-watchlist", &mut options.pending_watchlist);
        index.list("xattrop-dirty-watchlist", &mut options.dirty_watchlist);
        options.lists_changes = index.switch("changed-directories", false)?;
    }
    options.quota = quota_terms(volfile)?;
    options.sums = sums_options(volfile)?;
    options.snapshots = layer.parsed(SnapshotTerms::OPTION, "a list of snapshots")?.unwrap_or_default();
    Ok(options)
}

fn quota_terms(volfile: &Volfile) -> Result<Option<QuotaTerms>, OptionsError> {
    let Some(layer) = Layer::find(volfile, "features/quota") else { return Ok(None) };
    let Some(sets) = layer.parsed::<NonZeroUsize>(QuotaTerms::SETS, "a number above 0")? else { return Ok(None) };
    let parse = |text| QuotaTerms::parse_limits(text).ok_or_else(|| layer.invalid(QuotaTerms::LIMITS, text, "limits"));
    Ok(Some(QuotaTerms {
        sets: sets.get(),
        is_arbiter: Layer::find(volfile, "features/arbiter").is_some(),
        deems_statfs: layer.switch("deem-statfs", false)?,
        limits: layer.0.option(QuotaTerms::LIMITS).map(parse).transpose()?.unwrap_or_default(),
    }))
}

/// Only Mortar's daemon gives a brick the settings of a scrub. GlusterFS's would leave sums outdated.
fn sums_options(volfile: &Volfile) -> Result<Option<SumsOptions>, OptionsError> {
    let stub =
        Layer::find(volfile, "features/bitrot-stub").filter(|_| Layer::find(volfile, "features/arbiter").is_none());
    let Some((throttle, layer)) = stub.and_then(|it| Some((it.0.option("scrub-throttle")?, it))) else {
        return Ok(None);
    };
    let scrub = ScrubSettings {
        throttle: ScrubThrottle::of(throttle).unwrap_or_default(),
        frequency: layer.0.option("scrub-frequency").and_then(ScrubFrequency::of).unwrap_or_default(),
        is_paused: layer.switch("scrub-paused", false)?,
    };
    let mut options = SumsOptions { other_copies: Vec::new(), scrub };
    layer.list("other-copies", &mut options.other_copies);
    Ok(Some(options))
}

fn locks_options(volfile: &Volfile) -> Result<locks::Config, OptionsError> {
    let mut options = locks::Config::default();
    if let Some(layer) = Layer::find(volfile, "features/locks") {
        options.notify_contention = layer.switch("notify-contention", options.notify_contention)?;
        options.notify_delay = layer.seconds("notify-contention-delay", options.notify_delay)?;
    }
    Ok(options)
}

fn upcall_options(volfile: &Volfile) -> Result<upcall::UpcallOptions, OptionsError> {
    let mut options = upcall::UpcallOptions::default();
    if let Some(layer) = Layer::find(volfile, "features/upcall") {
        options.enabled = layer.switch("cache-invalidation", options.enabled)?;
        options.timeout = layer.seconds("cache-invalidation-timeout", options.timeout)?;
    }
    Ok(options)
}

fn server_options(volfile: &Volfile, layer: &Layer<'_>, brick: &str) -> Result<ServerOptions, OptionsError> {
    let wants_certificates = layer.switch("transport.socket.ssl-enabled", false)?;
    let is_on = |kind, option| Layer::find(volfile, kind).map_or(Ok(false), |layer| layer.switch(option, false));
    let protection = match (is_on("features/read-only", "read-only")?, is_on("features/worm", "worm")?) {
        (true, _) => Protection::ReadOnly,
        (false, true) => Protection::Worm,
        (false, false) => Protection::None,
    };
    let gid_timeout = layer.seconds("gid-timeout", Duration::from_secs(300))?;
    let outstanding: usize = layer.number("rpc.outstanding-rpc-limit", 64)?;
    let key = layer.0.option(KEY_FILE).map(|path| HostKey::load(path.as_ref()));
    Ok(ServerOptions {
        auth: auth_rules(layer, brick)?,
        guard: Guard::of_options(&layer.0.options)?,
        key: key.transpose().map_err(|error| OptionsError::Key(error.to_string()))?,
        certificates: wants_certificates.then(|| CertificateFiles::of_options(|key| layer.0.option(key))),
        dynamic_auth: layer.switch("dynamic-auth", true)?,
        protection,
        squash: squash(layer)?,
        newest_brick: layer.parsed("newest-brick", "a number")?,
        bricks_digest: layer.parsed("bricks-digest", "a number")?,
        roster: layer.parsed(mortar_types::keys::ROSTER, "a roster")?,
        manage_gids: layer.switch("manage-gids", false)?.then_some(gid_timeout),
        outstanding_max: (outstanding > 0).then_some(outstanding),
        keepalive_idle: layer.seconds("transport.socket.keepalive-time", Duration::from_secs(20))?,
        keepalive_interval: layer.seconds("transport.socket.keepalive-interval", Duration::from_secs(2))?,
        keepalive_count: layer.number("transport.socket.keepalive-count", 9)?,
        user_timeout: layer.seconds("transport.tcp-user-timeout", Duration::from_secs(42))?,
    })
}

fn auth_rules(layer: &Layer<'_>, brick: &str) -> Result<Rules, OptionsError> {
    let option = |key: String| layer.0.option(&key);
    let addresses = |list| option(format!("auth.addr.{brick}.{list}")).map(AddressList::parse);
    let words = |text: &str| text.split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect();
    let passwords = layer.0.options.iter().filter_map(|(key, value)| {
        let user = key.strip_prefix("auth.login.")?.strip_suffix(".password")?;
        Some((user.to_owned(), value.clone()))
    });
    Ok(Rules {
        reject: addresses("reject"),
        allow: addresses("allow"),
        users: option(format!("auth.login.{brick}.allow")).map(words),
        passwords: passwords.collect(),
        ssl_users: option(format!("auth.login.{brick}.ssl-allow")).map(words),
        strict: layer.switch("strict-auth-accept", false)?,
        allow_insecure: layer.switch("rpc-auth-allow-insecure", true)?,
    })
}

fn squash(layer: &Layer<'_>) -> Result<Squash, OptionsError> {
    let who = match (layer.switch("all-squash", false)?, layer.switch("root-squash", false)?) {
        (true, _) => SquashWho::Everybody,
        (false, true) => SquashWho::Root,
        (false, false) => SquashWho::Nobody,
    };
    Ok(Squash { who, uid: layer.number("anonuid", Squash::NOBODY)?, gid: layer.number("anongid", Squash::NOBODY)? })
}

/// One volume of the file, with readers for its options.
struct Layer<'a>(&'a VolfileVolume);

impl<'a> Layer<'a> {
    fn find(volfile: &'a Volfile, kind: &str) -> Option<Self> {
        volfile.volumes.iter().find(|volume| volume.kind == kind).map(Self)
    }

    fn need(volfile: &'a Volfile, kind: &'static str) -> Result<Self, OptionsError> {
        Self::find(volfile, kind).ok_or(OptionsError::NoLayer(kind))
    }

    fn missing(&self, option: &'static str) -> OptionsError {
        OptionsError::Missing { volume: self.0.name.clone(), option }
    }

    fn invalid(&self, option: &str, value: &str, expected: &'static str) -> OptionsError {
        OptionsError::Invalid {
            volume: self.0.name.clone(),
            option: option.to_owned(),
            value: value.to_owned(),
            expected,
        }
    }

    fn parsed<T: FromStr>(&self, option: &str, expected: &'static str) -> Result<Option<T>, OptionsError> {
        let Some(value) = self.0.option(option) else { return Ok(None) };
        value.parse().map(Some).map_err(|_| self.invalid(option, value, expected))
    }

    fn number<T: FromStr>(&self, option: &str, default: T) -> Result<T, OptionsError> {
        Ok(self.parsed(option, "a number")?.unwrap_or(default))
    }

    fn seconds(&self, option: &str, default: Duration) -> Result<Duration, OptionsError> {
        Ok(self.parsed(option, "a number of seconds")?.map_or(default, Duration::from_secs))
    }

    fn switch(&self, option: &str, default: bool) -> Result<bool, OptionsError> {
        let Some(value) = self.0.option(option) else { return Ok(default) };
        boolean(value).ok_or_else(|| self.invalid(option, value, "on or off"))
    }

    /// A user's or group's id; -1 stands for none.
    fn owner(&self, option: &str) -> Result<Option<u32>, OptionsError> {
        let id: i64 = self.number(option, -1)?;
        match (id, u32::try_from(id)) {
            (-1, _) => Ok(None),
            (_, Ok(id)) if id != u32::MAX => Ok(Some(id)),
            _ => Err(self.invalid(option, &id.to_string(), "an id, or -1 for none")),
        }
    }

    fn modes(&self, mask: &str, force: &str) -> Result<ModeRule, OptionsError> {
        Ok(ModeRule { mask: self.mode(mask, ModeRule::NONE.mask)?, force: self.mode(force, ModeRule::NONE.force)? })
    }

    /// Permission bits, as GlusterFS reads numbers: with a 0 in front they are octal, with 0x hexadecimal.
    fn mode(&self, option: &str, default: u32) -> Result<u32, OptionsError> {
        let Some(value) = self.0.option(option) else { return Ok(default) };
        let parsed = match (value.strip_prefix("0x"), value.strip_prefix('0')) {
            (Some(digits), _) => u32::from_str_radix(digits, 16),
            (None, Some(digits)) if !digits.is_empty() => u32::from_str_radix(digits, 8),
            _ => value.parse(),
        };
        parsed.ok().filter(|mode| *mode <= 0o777).ok_or_else(|| self.invalid(option, value, "permissions such as 0755"))
    }

    fn list(&self, option: &str, into: &mut Vec<String>) {
        if let Some(value) = self.0.option(option) {
            *into = value.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect();
        }
    }

    /// A percentage, or a size with an optional unit.
    fn reserve(&self) -> Result<Option<Reserve>, OptionsError> {
        let Some(value) = self.0.option("reserve") else { return Ok(None) };
        let invalid = || self.invalid("reserve", value, "a percentage or a size");
        if let Some(percent) = value.strip_suffix('%') {
            let percent = percent.parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
            return percent.map(Reserve::Percent).map(Some).ok_or_else(invalid);
        }
        byte_size(value).map(Reserve::from_option).map(Some).ok_or_else(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Claim, Origin, Resolved, Verdict};

    const VOLUME_ID: &str = "b7857191-63b2-4d58-baa1-ab87bf78b7dc";

    fn volfile(posix: &str, server: &str) -> Volfile {
        let text = format!(
            "volume imap0-posix\ntype storage/posix\noption directory /srv/gfs/brick\n{posix}\nend-volume\n\
             volume imap0-locks\ntype features/locks\noption notify-contention-delay 2\nsubvolumes imap0-posix\nend-volume\n\
             volume imap0-index\ntype features/index\noption xattrop-pending-watchlist trusted.afr.imap0-\n\
             subvolumes imap0-locks\nend-volume\n\
             volume /srv/gfs/brick\ntype debug/io-stats\nsubvolumes imap0-index\nend-volume\n\
             volume imap0-server\ntype protocol/server\n{server}\nsubvolumes /srv/gfs/brick\nend-volume\n"
        );
        Volfile::parse(&text).unwrap()
    }

    fn options(posix: &str, server: &str) -> Result<BrickOptions, OptionsError> {
        let posix = format!("option volume-id {VOLUME_ID}\n{posix}");
        BrickOptions::from_volfile(&volfile(&posix, server), None)
    }

    #[test]
    fn the_brick_is_named_by_the_servers_subvolume() {
        let options = options("", "").unwrap();
        assert_eq!(options.name, "/srv/gfs/brick");
        assert_eq!(options.store.root, PathBuf::from("/srv/gfs/brick"));
        assert_eq!(options.store.volume_id.to_string(), VOLUME_ID);
        assert_eq!(options.store.pending_watchlist, ["trusted.afr.imap0-"]);
        assert_eq!(options.locks.notify_delay, Duration::from_secs(2));
    }

    #[test]
    fn a_volfile_without_its_layers_is_refused_with_a_sentence() {
        let no_id = BrickOptions::from_volfile(&volfile("", ""), None).err().unwrap();
        assert_eq!(no_id.to_string(), "volume \"imap0-posix\": option volume-id is missing");
        let client = Volfile::parse("volume a\ntype protocol/client\nend-volume").unwrap();
        let error = BrickOptions::from_volfile(&client, None).err().unwrap();
        assert_eq!(error, OptionsError::NoLayer("protocol/server"));
    }

    #[test]
    fn wrong_values_are_named() {
        let error = options("option max-hardlinks many", "").err().unwrap();
        let text = "volume \"imap0-posix\": option max-hardlinks is \"many\", which is not a number";
        assert_eq!(error.to_string(), text);
        assert!(options("", "option root-squash maybe").is_err());
        assert!(options("", "option transport.socket.ssl-enabled perhaps").is_err());
    }

    #[test]
    fn reserve_is_a_percentage_or_a_size() {
        let reserve = |text| options(&format!("option reserve {text}"), "").map(|options| options.store.reserve);
        assert_eq!(reserve("5"), Ok(Reserve::Percent(5.0)));
        assert_eq!(reserve("2.5%"), Ok(Reserve::Percent(2.5)));
        assert_eq!(reserve("2GB"), Ok(Reserve::Bytes(2 << 30)));
        assert!(reserve("much").is_err());
    }

    #[test]
    fn owners_and_modes_of_the_volume_are_read_as_glusterfs_reads_them() {
        let store = options(
            "option brick-uid 36\noption brick-gid -1\noption create-mask 0750\noption force-create-mode 32",
            "",
        )
        .unwrap()
        .store;
        assert_eq!((store.owner_uid, store.owner_gid), (Some(36), None));
        assert_eq!((store.file_modes, store.directory_modes), (ModeRule { mask: 0o750, force: 0o040 }, ModeRule::NONE));
        assert!(options("option create-mask 0999", "").is_err() && options("option brick-uid -2", "").is_err());
    }

    #[test]
    fn auth_options_are_those_of_this_brick() {
        let server = "option auth.addr./srv/gfs/brick.allow 10.0.0.*\noption auth.addr./other.allow *\n\
                      option auth.login./srv/gfs/brick.allow user\noption auth.login.user.password secret";
        let rules = options("", server).unwrap().server.auth;
        let claim = |address: &str, password| Claim {
            origin: Origin::Address(address.parse().unwrap(), 1000),
            username: Some("user"),
            password,
            certificate_name: None,
            subdir: "/",
        };
        let judge = |claim| rules.judge(&claim, &Resolved::new());
        assert_eq!(judge(claim("10.0.0.9", None)), Verdict::Admitted { trusted: false });
        assert_eq!(judge(claim("10.1.0.9", None)), Verdict::Refused);
        assert_eq!(judge(claim("10.1.0.9", Some("secret"))), Verdict::Admitted { trusted: true });
    }

    #[test]
    fn a_volfile_that_glusterfs_wrote_is_understood() {
        let text = include_str!("testdata/replica2.brick.vol");
        let options = BrickOptions::from_volfile(&Volfile::parse(text).unwrap(), None).unwrap();
        assert_eq!(options.name, "/srv/gfs/brick");
        assert!(options.server.protection == Protection::None && !options.upcall.enabled);
        assert_eq!(options.store.dirty_watchlist, ["trusted.afr.dirty"]);
    }
}

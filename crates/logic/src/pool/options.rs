//! The table of volume options: names, where each goes in a volfile, what values it takes.
//!
//! The table is `options.tsv`, facts of GlusterFS 10.3. Its order is GlusterFS's (`volume get VOL all` prints it so, and
//! volfiles list options in its reverse).

use std::sync::LazyLock;

/// An option of the table.
#[derive(Debug, Clone, PartialEq)]
pub struct OptionDefinition {
    /// The full name, such as `cluster.quorum-type`.
    pub key: &'static str,
    /// The translator it is for, such as `cluster/replicate`.
    pub translator: &'static str,
    /// The option's name in the translator. Names that begin with `!` get special handling and are not written as they
    /// are.
    pub option: &'static str,
    /// The value written to volfiles when it is not set.
    pub map_default: Option<&'static str>,
    /// Listed by `volume set help`.
    pub documented: bool,
    pub scope: Scope,
    flags: &'static str,
    /// The lowest op-version that has it.
    pub op_version: u32,
    /// A further check by name (`replica`, `quorum_count`, …), or empty.
    pub(super) validator: &'static str,
    pub kind: ValueKind,
    pub(super) range: ValueRange,
    /// The values a `Text` option takes; empty: any.
    pub values: Vec<&'static str>,
    /// The translator's own default, or empty.
    pub default: &'static str,
    /// As `volume get VOL all` shows it when it is not set; empty: it does not show it.
    shown: &'static str,
}

/// What an option is set on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Volume,
    /// On `all` only.
    Pool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    Any,
    Text,
    Integer,
    Size,
    Percent,
    PercentOrSize,
    Boolean,
    Path,
    Time,
    AddressList,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ValueRange {
    pub(super) rule: Rule,
    pub(super) min: f64,
    pub(super) max: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Both,
    Minimum,
    Maximum,
}

impl OptionDefinition {
    /// Whether `volume reset` needs `force` to reset the option.
    pub fn needs_force(&self) -> bool {
        self.flags.split('|').any(|flag| flag == "FORCE")
    }

    pub fn never_reset(&self) -> bool {
        self.flags.split('|').any(|flag| flag == "NEVER_RESET")
    }

    /// The value of `volume get` when it is not set, and whether that is marked as a default. `None`: not shown.
    pub fn shown(&self) -> Option<(&'static str, bool)> {
        match self.shown.strip_suffix(" (DEFAULT)") {
            Some(value) => Some((value, true)),
            None if self.shown.is_empty() => None,
            None => Some((self.shown, false)),
        }
    }
}

/// Options that are set on `all` (`valid_all_vol_opts`); the rest are set on volumes.
const POOL_OPTIONS: &[&str] = &[
    "cluster.server-quorum-ratio",
    "cluster.enable-shared-storage",
    "cluster.op-version",
    "cluster.max-op-version",
    "cluster.brick-multiplex",
    "cluster.max-bricks-per-process",
    "glusterd.vol_count_per_thread",
    "cluster.localtime-logging",
    "cluster.daemon-log-level",
];

static TABLE: LazyLock<Vec<OptionDefinition>> = LazyLock::new(|| {
    include_str!("options.tsv").lines().filter(|line| !line.starts_with('#')).filter_map(parse).collect()
});

/// All options, in GlusterFS's order. A few keys come twice because two translators take them.
pub fn all() -> &'static [OptionDefinition] {
    &TABLE
}

/// The option with this full name, if any.
pub fn find(key: &str) -> Option<&'static OptionDefinition> {
    all().iter().find(|known| known.key == key)
}

/// By what the admin typed: the full name, or the part behind the first dot when only one option ends so
/// (`cache-size`, `quorum-type`; `glusterd-volgen.c: option_complete`).
pub fn complete(typed: &str) -> Option<&'static OptionDefinition> {
    if typed.contains('.') {
        return find(typed);
    }
    let mut matches = all().iter().filter(|known| known.key.split_once('.').is_some_and(|(_, rest)| rest == typed));
    let first = matches.next()?;
    matches.all(|other| other.key == first.key).then_some(first)
}

/// An option as the table spells it, however the admin did: `Cluster.Quorum-Type AUTO` is `cluster.quorum-type auto`.
pub fn spelled(key: &str, value: &str) -> (String, String) {
    let lower = key.trim().to_ascii_lowercase();
    if complete(key).is_none() && complete(&lower).is_none() {
        // Unknown, or the admin's own (`user.note`).
        return (key.to_owned(), value.to_owned());
    }
    let key = if complete(key).is_some() { key.to_owned() } else { lower };
    let known = complete(&key);
    let tight = known.and_then(|known| without_blanks(known.kind, value));
    let value = tight.as_deref().unwrap_or(value).trim();
    let listed = known.and_then(|known| known.values.iter().find(|known| known.eq_ignore_ascii_case(value)));
    let octal = known.and_then(|known| octal(known, value));
    let value = octal.unwrap_or_else(|| listed.map_or(value, |listed| listed).to_owned());
    (key, value)
}

/// A value without the blanks that people put before a unit (`1 GB`) and around the entries of a list, and without empty entries.
/// Volfiles cannot hold blanks. Those within a number or an address stay, and the value is refused.
fn without_blanks(kind: ValueKind, value: &str) -> Option<String> {
    match kind {
        ValueKind::Size | ValueKind::Percent | ValueKind::PercentOrSize | ValueKind::Time => {
            let (number, unit) =
                value.split_at(value.find(|letter: char| letter.is_ascii_alphabetic() || letter == '%')?);
            Some(format!("{}{unit}", number.trim_end()))
        }
        ValueKind::AddressList => {
            let tight = |text: &str, sign: &str| text.split(sign).map(str::trim).collect::<Vec<_>>().join(sign);
            let entries = value.split(',').map(|entry| tight(&tight(&tight(entry, "|"), "("), ")"));
            entries.filter(|entry| !entry.is_empty()).reduce(|list, entry| format!("{list},{entry}"))
        }
        _ => None,
    }
}

/// GlusterFS reads a number with a 0 in front as octal (`storage.create-mask 0750`). Volumes keep it in decimal.
fn octal(known: &OptionDefinition, value: &str) -> Option<String> {
    let digits = value.strip_prefix('0').filter(|digits| !digits.is_empty() && known.kind == ValueKind::Integer)?;
    u32::from_str_radix(digits, 8).ok().map(|number| number.to_string())
}

fn parse(line: &'static str) -> Option<OptionDefinition> {
    let mut fields = line.split('\t');
    let mut next = || fields.next();
    let (key, translator, option) = (next()?, next()?, next()?);
    let map_default = next()?;
    let doc = next()?;
    let (flags, op_version, validator, kind) = (next()?, next()?, next()?, next()?);
    let range = ValueRange {
        rule: match next()? {
            "1" => Rule::Minimum,
            "2" => Rule::Maximum,
            _ => Rule::Both,
        },
        min: next()?.parse().ok()?,
        max: next()?.parse().ok()?,
    };
    let values = next()?;
    let (default, shown) = (next()?, next()?);
    Some(OptionDefinition {
        key,
        translator,
        option,
        map_default: (map_default != "\\N").then_some(map_default),
        documented: doc.ends_with('d'),
        scope: if POOL_OPTIONS.contains(&key) { Scope::Pool } else { Scope::Volume },
        flags,
        op_version: op_version.parse().unwrap_or(1),
        validator,
        kind: kind_named(kind),
        range,
        values: values.split('|').filter(|value| !value.is_empty()).collect(),
        default,
        shown,
    })
}

fn kind_named(name: &str) -> ValueKind {
    match name {
        "str" => ValueKind::Text,
        "int" => ValueKind::Integer,
        "size" => ValueKind::Size,
        "percent" => ValueKind::Percent,
        "percent-or-size" => ValueKind::PercentOrSize,
        "bool" => ValueKind::Boolean,
        "path" => ValueKind::Path,
        "time" => ValueKind::Time,
        "addr-list" => ValueKind::AddressList,
        _ => ValueKind::Any,
    }
}

#[cfg(test)]
mod tests {
    use super::{all, complete, find, spelled};

    #[test]
    fn every_line_of_the_table_is_read() {
        let lines = include_str!("options.tsv").lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(all().len(), lines);
        assert!(lines > 390);
    }

    #[test]
    fn shown_defaults_are_those_of_volume_get_all() {
        let heal = find("cluster.heal-timeout").expect("in the table");
        assert_eq!(heal.shown(), Some(("600", true)));
        assert_eq!(
            find("diagnostics.client-log-level").and_then(super::OptionDefinition::shown),
            Some(("INFO", false))
        );
        assert_eq!(find("nfs.acl").and_then(super::OptionDefinition::shown), None);
    }

    #[test]
    fn the_part_behind_the_dot_is_enough_when_unique() {
        assert_eq!(complete("cache-size").map(|known| known.key), Some("performance.cache-size"));
        assert_eq!(complete("eager-lock"), None, "cluster.eager-lock and disperse.eager-lock");
        assert_eq!(complete("no-such"), None);
    }

    #[test]
    fn letters_have_no_case() {
        let check = |key: &str, value: &str| {
            let (key, value) = spelled(key, value);
            format!("{key}={value}")
        };
        assert_eq!(check("Cluster.Quorum-Type", "AUTO"), "cluster.quorum-type=auto");
        assert_eq!(check("diagnostics.client-log-level", "debug "), "diagnostics.client-log-level=DEBUG");
        assert_eq!(check("user.Note", " As I Like"), "user.Note= As I Like");
    }

    #[test]
    fn numbers_with_a_zero_in_front_are_octal() {
        assert_eq!(spelled("storage.create-mask", "0750").1, "488");
        assert_eq!(spelled("storage.create-mask", "0x1e8").1, "0x1e8");
        assert_eq!(spelled("storage.create-mask", "0").1, "0");
        assert_eq!(spelled("cluster.min-free-disk", "05%").1, "05%");
    }

    #[test]
    fn blanks_before_units_and_around_entries_go() {
        for (key, typed, kept) in [
            ("auth.allow", "10.0.0.*, 127.0.0.1", "10.0.0.*,127.0.0.1"),
            ("auth.reject", " gfs1 ,,gfs2, ", "gfs1,gfs2"),
            ("auth.allow", "/a (gfs1 | gfs2) , /b( gfs3 )", "/a(gfs1|gfs2),/b(gfs3)"),
            ("performance.cache-size", "1 GB", "1GB"),
            ("cluster.min-free-disk", "10 %", "10%"),
            ("network.ping-timeout", " 2 min ", "2min"),
            ("performance.cache-size", "1 0GB", "1 0GB"),
            ("auth.allow", "10.0.0.1 0", "10.0.0.1 0"),
            ("auth.allow", ",", ","),
        ] {
            assert_eq!(spelled(key, typed).1, kept);
        }
    }
}

//! Named sets of options, for `volume set VOL group NAME`.
//!
//! The files are lines of `KEY=VALUE`. Those named as GlusterFS's hold the same settings as the ones that it installs in
//! `/var/lib/glusterd/groups`, except that `virt` leaves out the heal algorithm `full`. `mail` and `shared` are ours.
//! docs/options.md says what they do and why.

use super::fence;
use super::v1::Volume;
use crate::user_text::{self, NotText};
use crate::values::is_on;

/// Name and text of each set that comes with the program.
const BUILT_IN: &[(&str, &str)] = &[
    ("db-workload", include_str!("groups/db-workload")),
    ("distributed-virt", include_str!("groups/distributed-virt")),
    ("gluster-block", include_str!("groups/gluster-block")),
    ("mail", include_str!("groups/mail")),
    ("metadata-cache", include_str!("groups/metadata-cache")),
    ("nl-cache", include_str!("groups/nl-cache")),
    ("samba", include_str!("groups/samba")),
    ("shared", include_str!("groups/shared")),
    ("virt", include_str!("groups/virt")),
];

/// A set that comes with the program. Names have no case: `Virt` is `virt`.
pub fn built_in(name: &str) -> Option<&'static str> {
    BUILT_IN.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, text)| *text)
}

pub fn names() -> impl Iterator<Item = &'static str> {
    BUILT_IN.iter().map(|(name, _)| *name)
}

/// Removes from `options` those that would change the quorum of a pair that has one, unless they give it a witness.
/// Returns a message for each. GlusterFS's sets are made for three replicas, and the admin does not see their lines.
pub fn spare_quorum(volume: &Volume, options: &mut Vec<(String, String)>) -> Vec<String> {
    if !volume.is_replicate() || volume.layout.group() != 2 || fence::may_split(volume) {
        return Vec::new();
    }
    let weakens = |(key, value): &mut (String, String)| {
        let key = super::options::complete(key).map_or("", |known| known.key);
        matches!(key, fence::OPTION | "cluster.quorum-count")
            && value != fence::WITNESS
            && volume.option(key) != Some(value)
    };
    let why = |(key, value)| {
        let name = &volume.name;
        format!(
            "{key} stays as it is: it keeps the two replicas out of split-brain. To change it: volume set {name} {key} {value}"
        )
    };
    options.extract_if(.., weakens).map(why).collect()
}

/// A note for the admin if the set has `cluster.choose-local off`, which costs more here than in GlusterFS.
pub fn note_on_local_reads(volume: &Volume, options: &[(String, String)]) -> Option<String> {
    const KEY: &str = "cluster.choose-local";
    options.iter().any(|(key, value)| key == KEY && !is_on(value)).then(|| {
        format!(
            "{KEY} is off now: mounts on the servers may read over the network what their own disk has. To undo that: volume reset {} {KEY}",
            volume.name
        )
    })
}

/// Why a set's file yields no options.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadFile {
    #[error(transparent)]
    NotText(#[from] NotText),
    #[error("line {number} is not KEY=VALUE: {line}")]
    NoPair { number: usize, line: String },
    #[error("line {number} holds characters that are not UTF-8; save the file as UTF-8: {line}")]
    Characters { number: usize, line: String },
    #[error("it holds no options; write lines of KEY=VALUE")]
    Empty,
}

/// Reads the options of a set's file, whatever editor saved it. Skips empty lines and comments (`#`).
///
/// # Errors
/// The kind of file that it is instead, or the first line that is no option.
pub fn read(file: &[u8]) -> Result<Vec<(String, String)>, BadFile> {
    let options = parse(&user_text::decode(file)?)?;
    if options.is_empty() { Err(BadFile::Empty) } else { Ok(options) }
}

/// The options in a text of `KEY=VALUE`. `KEY: VALUE`, as `volume info` prints options, `KEY VALUE` and what a spreadsheet
/// makes of them are taken as well.
///
/// # Errors
/// The first line that makes no sense.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, BadFile> {
    let lines = user_text::lines(text).map(|(number, line)| (number, line.trim()));
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| {
            if line.contains(char::REPLACEMENT_CHARACTER) {
                return Err(BadFile::Characters { number, line: line.to_owned() });
            }
            pair(line).ok_or_else(|| BadFile::NoPair { number, line: line.to_owned() })
        })
        .collect()
}

fn pair(line: &str) -> Option<(String, String)> {
    let line = line.strip_prefix('"').unwrap_or(line);
    let is_of_key = |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-');
    let (key, rest) = line.split_at(line.find(|character| !is_of_key(character))?);
    let rest = rest.strip_prefix('"').unwrap_or(rest).trim_start();
    // Strips only one sign, because the value may begin with the same one.
    let value = rest.strip_prefix(['=', ':', ';', ',']).unwrap_or(rest);
    // A `#` after a blank begins a comment: no value contains that.
    let value = value.split(" #").next().unwrap_or(value).trim();
    let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
    let is_option = key.contains('.') || (!key.is_empty() && rest.starts_with('='));
    (is_option && !value.is_empty()).then(|| (key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::{BadFile, built_in, names, parse, read, spare_quorum};
    use crate::pool::{Command, Member, NewBrick, NewVolume, PoolConfig, VolumeLayout, apply, check};

    fn volume(layout: VolumeLayout) -> PoolConfig {
        let mut state = PoolConfig::default();
        let mut bricks = Vec::new();
        for number in 1..=2 {
            let uuid = Uuid::from_u128(number);
            let hostname = format!("node{number}");
            bricks.push(NewBrick { host: hostname.clone(), node: Some(uuid), path: "/b".to_owned() });
            let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
            apply(&mut state, Command::AddMember { member }).expect("adds");
        }
        let new = NewVolume::for_test(layout, bricks);
        apply(&mut state, Command::CreateVolume(new)).expect("creates");
        state
    }

    #[test]
    fn every_set_can_be_set() {
        let state = volume(VolumeLayout::Replicate { replica: 2, arbiter: 0 });
        for name in names() {
            let options = parse(built_in(name).expect("is there")).expect("parses");
            assert!(!options.is_empty());
            let set = Command::SetOptions { volume: "v".to_owned(), options };
            check(&state, &set).unwrap_or_else(|refusal| panic!("{name}: {refusal}"));
        }
    }

    #[test]
    fn no_set_weakens_what_keeps_two_replicas_apart() {
        let is_left_out = |now: &str, line: &str| {
            let mut pair = volume(VolumeLayout::Replicate { replica: 2, arbiter: 0 }).volumes["v"].clone();
            pair.options.push(("cluster.quorum-type".to_owned(), now.to_owned()));
            let mut options = parse(line).expect("parses");
            let why = spare_quorum(&pair, &mut options);
            assert_eq!(why.len() + options.len(), 1);
            options.is_empty()
        };
        assert!(is_left_out("witness", "cluster.quorum-type=auto") && is_left_out("witness", "quorum-type=none"));
        assert!(is_left_out("auto", "cluster.quorum-type=none") && is_left_out("fixed", "cluster.quorum-count=1"));
        assert!(
            !is_left_out("none", "cluster.quorum-type=auto") && !is_left_out("auto", "cluster.quorum-type=witness")
        );
        assert!(!is_left_out("witness", "cluster.quorum-type=witness") && !is_left_out("witness", "user.cifs=off"));
    }

    #[test]
    fn lines_are_settings_or_notes() {
        let parsed = parse("# a note\n\n a.b = x=y \n").expect("parses");
        assert_eq!(parsed, [("a.b".to_owned(), "x=y".to_owned())]);
        assert_eq!(parse("a.b=1\nrubbish"), Err(BadFile::NoPair { number: 2, line: "rubbish".to_owned() }));
    }

    #[test]
    fn a_set_may_be_saved_by_any_editor_and_copied_from_volume_info() {
        let wanted =
            [("network.ping-timeout".to_owned(), "7".to_owned()), ("a.separator".to_owned(), ":x=y".to_owned())];
        for text in [
            "network.ping-timeout=7\na.separator=:x=y\n",
            "\u{feff}network.ping-timeout=7\r\n\r\na.separator=:x=y",
            "network.ping-timeout: 7\na.separator: :x=y\n",
            "network.ping-timeout 7 # seconds\na.separator\t=\t:x=y\n",
            "network.ping-timeout;7\na.separator;:x=y\n",
            "\"network.ping-timeout\",\"7\"\n\"a.separator\",\":x=y\"\n",
        ] {
            assert_eq!(read(text.as_bytes()).as_deref(), Ok(&wanted[..]), "{text}");
        }
        let utf16: Vec<u8> =
            "\u{feff}network.ping-timeout=7\na.separator=:x=y".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf16).as_deref(), Ok(&wanted[..]));
    }

    #[test]
    fn a_file_that_cannot_be_read_is_told_with_its_line() {
        let told = |file: &[u8]| read(file).expect_err("makes no sense").to_string();
        assert!(told(b"# gr\xf6\xdfer\na.b=\xfc").starts_with("line 2 holds characters that are not UTF-8"));
        assert_eq!(told(b"a.b=1\na.c="), "line 2 is not KEY=VALUE: a.c=");
        assert_eq!(told(b"\n# nothing\n"), "it holds no options; write lines of KEY=VALUE");
        assert_eq!(built_in("Virt"), built_in("virt"));
    }

    /// What the expression makes of a name: what is hashed in its place. Group 1, as in `dht_munge_name`.
    fn hashed(name: &str) -> String {
        let options = parse(built_in("mail").expect("is there")).expect("parses");
        let (_, expression) = options.iter().find(|(key, _)| key == "cluster.extra-hash-regex").expect("is set");
        let expression = regex::Regex::new(expression).expect("is an expression");
        expression.captures(name).and_then(|found| found.get(1)).map_or(name, |part| part.as_str()).to_owned()
    }

    #[test]
    fn a_message_keeps_its_hash_through_its_life() {
        let base = "1700000000.M12P34.kolab";
        for name in ["", ":2,", ":2,S", ":2,FRS", ",S=1234,W=1260", ",S=1234,W=1260:2,Sa"] {
            assert_eq!(hashed(&format!("{base}{name}")), base);
        }
        assert_eq!(hashed("cyrus.index.NEW"), "cyrus.index");
        for name in ["cyrus.index", "123.", "Re: report, final", "dovecot.index.log", "a:b", "17:00"] {
            assert_eq!(hashed(name), name);
        }
    }
}

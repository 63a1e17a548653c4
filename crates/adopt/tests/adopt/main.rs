//! The decisions of `adopt` and `release`, on files that GlusterFS 10.3 wrote on the host `gfs1` of a pool of three.
//!
//! `site.txt` has the volumes `arb` (with an arbiter), `pair` (replica 2) and `wide` (2 x 2). `site-changed.txt` is the
//! same host after GlusterFS has deleted `arb`, created `more`, and changed the bricks and options of `pair`.
//! `site-unserved.txt` has volumes that Mortar cannot take. `site-9.txt` and `site-11.txt` are from single hosts of
//! GlusterFS 9.2 and 11.1, with a removal of bricks and a running `fix-layout`.

mod bricks;
mod give_back;
mod site;

use mortar_adopt::store::{Files, Site};
use mortar_adopt::{Finding, Verdict};
use mortar_logic::pool::PoolConfig;

const SITE: &str = include_str!("../fixtures/site.txt");
const UNSERVED: &str = include_str!("../fixtures/site-unserved.txt");

/// The files of a fixture, in which each begins with `==> PATH`.
fn files(fixture: &str) -> Files {
    let files = fixture.split("==> ").filter_map(|file| file.split_once('\n'));
    files.map(|(path, text)| (path.to_owned(), text.to_owned())).collect()
}

fn site(fixture: &str) -> Site {
    Site::parse(&files(fixture)).expect("is read")
}

fn configuration(fixture: &str) -> PoolConfig {
    site(fixture).configuration("localhost")
}

/// The findings with this verdict, as they are printed.
fn lines(findings: &[Finding], verdict: Verdict) -> Vec<String> {
    findings.iter().filter(|finding| finding.verdict == verdict).map(ToString::to_string).collect()
}

/// Checks that each line has the words at its place in `wanted`, and that there are no further lines.
#[track_caller]
fn assert_say(lines: &[String], wanted: &[&str]) {
    let fit = lines.len() == wanted.len() && lines.iter().zip(wanted).all(|(line, words)| line.contains(words));
    assert!(fit, "wanted {wanted:#?}, found {lines:#?}");
}

//! The manual's links lead somewhere, and its page on the protocol has every key.

use std::fs;
use std::path::{Path, PathBuf};

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The files with this extension in a folder and below it.
fn files_below(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { files_below(&path, extension) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// The part of a link that leads to this heading.
fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}

fn leads_somewhere(page: &Path, link: &str) -> bool {
    let (file, part) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let has_part = |text: String| text.lines().any(|line| line.starts_with('#') && anchor(line) == part);
    if part.is_empty() { target.exists() } else { fs::read_to_string(target).is_ok_and(has_part) }
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let front = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|page| project().join(page));
    let others = ["docs", "crates", "bench"].into_iter().flat_map(|folder| files_below(&project().join(folder), "md"));
    let mut broken = Vec::new();
    for page in front.into_iter().chain(others) {
        let text = fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        let dead = links.filter(|link| !link.contains("://") && !leads_somewhere(&page, link));
        broken.extend(dead.map(|link| format!("{}: {link}", page.display())));
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_page_on_the_protocol_has_every_key() {
    let page = fs::read_to_string(project().join("docs/protocol.md")).unwrap();
    let mut keys = Vec::new();
    for source in files_below(&project().join("crates"), "rs") {
        let text = fs::read_to_string(source).unwrap();
        let constants = text.lines().filter_map(|line| line.split_once(": &str = \"")?.1.strip_suffix("\";"));
        keys.extend(constants.filter_map(|key| key.strip_prefix("mortar.")).map(str::to_owned));
    }
    assert!(keys.len() > 50, "only these keys were found: {keys:?}");
    keys.retain(|key| !page.contains(&format!("`{key}`")));
    assert!(keys.is_empty(), "docs/protocol.md lacks {keys:?}");
}

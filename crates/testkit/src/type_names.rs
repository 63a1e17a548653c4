//! The names of types: a reader who meets one far from its definition must be able to tell which type it is.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Names that say nothing about what a type holds.
const VAGUE: [&str; 6] = ["Known", "Found", "Asked", "Place", "State", "Inner"];

/// The source files below a folder, without those that hold only tests.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let is_test = |path: &PathBuf| path.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with("tests"));
    let below = |path: PathBuf| if path.is_dir() { sources(&path) } else { vec![path] };
    paths.filter(|path| !is_test(path)).flat_map(below).filter(|path| path.extension() == Some("rs".as_ref())).collect()
}

/// The structs, enums, traits and type aliases that a formatted file defines before its module of tests.
fn types_in(text: &str) -> Vec<&str> {
    let code = text.split("\nmod tests {").next().unwrap_or_default();
    code.lines().filter_map(defined_by).collect()
}

fn defined_by(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub") || word.starts_with("crate::"));
    let (keyword, name) = (words.next()?, words.next()?);
    // An indented `type` that is not public belongs to a trait, which gives it its name.
    let is_alias = keyword == "type" && !line.contains("    type ");
    let name = name.split(|letter: char| !letter.is_alphanumeric()).next()?;
    let is_type = matches!(keyword, "struct" | "enum" | "trait") || is_alias;
    (is_type && name.starts_with(char::is_uppercase)).then_some(name)
}

#[test]
fn definitions_are_found_and_associated_types_and_tests_are_not() {
    let text = "pub(crate) struct A<T>(T);\n    enum B {\ntype C = u8;\n    type Error = u8;\n// struct D\nmod tests {\nstruct E;";
    assert_eq!(types_in(text), ["A", "B", "C"]);
}

#[test]
fn no_two_types_of_a_crate_share_a_name_and_none_has_a_vague_one() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let folders = std::fs::read_dir(crates).unwrap().map(|entry| entry.unwrap().path());
    let (mut count, mut complaints) = (0, Vec::new());
    for folder in folders.chain([crates.join("../bench")]) {
        let mut defined: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for file in sources(&folder.join("src")) {
            for name in types_in(&std::fs::read_to_string(&file).unwrap()) {
                defined.entry(name.to_owned()).or_default().push(file.strip_prefix(crates).unwrap().to_owned());
            }
        }
        count += defined.len();
        let wrong = defined.iter().filter(|(name, files)| files.len() > 1 || VAGUE.contains(&name.as_str()));
        complaints.extend(wrong.map(|(name, files)| format!("{name} in {files:?}")));
    }
    assert!(count > 1000, "only {count} types were read");
    assert!(complaints.is_empty(), "name these types by what they hold:\n{}", complaints.join("\n"));
}

//! Man pages and completions, made from the grammar.

use std::io;
use std::path::{Path, PathBuf};

use clap::CommandFactory;

use crate::grammar::{Completed, Words};

/// The top-level commands that `gluster` has too.
const OF_GLUSTER: [&str; 5] = ["peer", "pool", "volume", "get-state", "system::"];

/// The completion script of a shell.
pub fn completions(shell: clap_complete::Shell, name: Completed) -> Vec<u8> {
    let mut out = Vec::new();
    let words = Words::command();
    let (mut command, name) = match name {
        Completed::Mortar => (words, "mortar"),
        Completed::Gluster => {
            let shared = words.get_subcommands().filter(|command| OF_GLUSTER.contains(&command.get_name()));
            let gluster = clap::Command::new("gluster").disable_help_subcommand(true);
            (gluster.subcommands(shared.cloned().collect::<Vec<_>>()), "gluster")
        }
    };
    clap_complete::generate(shell, &mut command, name, &mut out);
    out
}

/// Writes `mortar.1`, `mortar-volume.1`, `mortar-volume-create.1` … into `folder`, and returns their paths.
pub fn man_pages(folder: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::create_dir_all(folder)?;
    let mut command = Words::command();
    command.build();
    let mut written = Vec::new();
    page(&command, "mortar", folder, &mut written)?;
    Ok(written)
}

fn page(command: &clap::Command, name: &str, folder: &Path, written: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut text = Vec::new();
    clap_mangen::Man::new(command.clone().name(name.to_owned()).display_name(name.to_owned())).render(&mut text)?;
    let path = folder.join(format!("{}.1", name.replace("::", "")));
    std::fs::write(&path, text)?;
    written.push(path);
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        page(sub, &format!("{name}-{}", sub.get_name()), folder, written)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_names_have_completions() {
        for name in [Completed::Mortar, Completed::Gluster] {
            let script = completions(clap_complete::Shell::Bash, name);
            assert!(String::from_utf8_lossy(&script).contains("volume"));
        }
    }
}

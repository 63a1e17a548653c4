//! `gluster help`, `volume help` and the like: every command's pattern and what it does.

use clap::CommandFactory as _;

use super::Output;
use crate::grammar::Words;

/// Which commands are explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Where to find help.
    All,
    Volume,
    Peer,
    Snapshot,
    Global,
}

pub fn render(topic: Topic) -> Output {
    let (title, groups): (_, &[&str]) = match topic {
        Topic::All => return overview(),
        Topic::Volume => ("volume", &["volume"]),
        // As GlusterFS lists them.
        Topic::Peer => ("peer", &["peer", "pool"]),
        Topic::Snapshot => ("snapshot", &["snapshot"]),
        Topic::Global => ("global", &[]),
    };
    let mut command = Words::command();
    command.build();
    let mut lines: Vec<String> = match topic {
        Topic::Global => command.find_subcommand("get-state").map(line).into_iter().collect(),
        _ => groups
            .iter()
            .filter_map(|group| command.find_subcommand(group))
            .flat_map(clap::Command::get_subcommands)
            .filter(|sub| !sub.is_hide_set())
            .map(line)
            .collect(),
    };
    lines.push(format!("{title} help - explain the {title} commands"));
    lines.sort_unstable();
    let heading = format!("gluster {title} commands");
    Output::out(format!("\n{heading}\n{}\n\n{}\n\n", "=".repeat(heading.len()), lines.join("\n")))
}

fn line(command: &clap::Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    format!("{} - {about}", usage.trim_start_matches("Usage: ").trim())
}

fn overview() -> Output {
    let lines = ["peer", "volume", "snapshot", "global"]
        .map(|topic| format!(" {:<25}- explain the {topic} commands\n", format!("{topic} help")));
    Output::out(lines.concat() + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_served_command_is_explained_once() {
        let text = render(Topic::Volume).stdout;
        assert!(
            text.starts_with("\ngluster volume commands\n=======================\n\nvolume add-brick <VOLNAME>"),
            "{text}"
        );
        for start in ["volume create ", "volume start <VOLNAME> [force] - ", "volume help - "] {
            assert_eq!(text.lines().filter(|line| line.starts_with(start)).count(), 1, "{start}");
        }
        assert!(render(Topic::Peer).stdout.contains("\npool list - "));
        assert!(render(Topic::Global).stdout.contains("\nget-state "));
    }
}

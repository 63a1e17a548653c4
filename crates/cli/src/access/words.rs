//! The words of `mortar client`, and what they ask for.

use clap::{Args, Subcommand};
use mortar_api::access::{Admit, Allow, Invite, Revoke, Rights};

use super::AccessCommand;

const RIGHTS_HELP: &str = "RIGHTS are any of: ro, rw, squash=root, squash=all. Without them, and without a FOLDER, the \
                           host may do everything in the volume.";

#[derive(Subcommand, Debug)]
pub enum ClientWords {
    /// Show the doors of the volumes, the hosts that are let in, and those that wait
    #[command(override_usage = "client list")]
    List,
    /// Let a host in, by the code that its mount shows, or by its address if it runs GlusterFS
    #[command(
        override_usage = "client admit <NAME> {<CODE> | <ADDRESS>} [<VOLNAME>[:/<FOLDER>] [<RIGHTS>...]]",
        after_help = RIGHTS_HELP
    )]
    Admit { name: String, code: String, volume: Option<String>, rights: Vec<String> },
    /// Set what a known host may do in a volume
    #[command(override_usage = "client allow <NAME> <VOLNAME>[:/<FOLDER>] [<RIGHTS>...]", after_help = RIGHTS_HELP)]
    Allow { name: String, volume: String, rights: Vec<String> },
    /// Shut a host out of all volumes, or of one, and end its connections
    #[command(override_usage = "client revoke <NAME> [<VOLNAME>]")]
    Revoke { name: String, volume: Option<String> },
    /// Print a command that lets one host in; it is good once, for an hour
    #[command(override_usage = "client invite <NAME> <VOLNAME>[:/<FOLDER>] [<RIGHTS>...]", after_help = RIGHTS_HELP)]
    Invite { name: String, volume: String, rights: Vec<String> },
    /// On the invited host: use the invitation
    #[command(override_usage = "client join <SERVER>:<PORT> <VOLNAME> <TOKEN>")]
    Join(JoinWords),
}

#[derive(Args, Debug, Clone)]
pub struct JoinWords {
    pub server: String,
    pub volume: String,
    pub token: String,
}

/// The command of the words; `None` for `join`, which asks no daemon of this host.
pub(crate) fn command_of(words: &ClientWords) -> Result<Option<AccessCommand>, String> {
    Ok(Some(match words {
        ClientWords::List => AccessCommand::List,
        ClientWords::Admit { name, code, volume, rights } => {
            let (volume, rights) = volume.as_ref().map(|volume| granted(volume, rights)).transpose()?.unzip();
            AccessCommand::Admit(Admit {
                name: name.clone(),
                code: code.clone(),
                volume,
                rights: rights.unwrap_or_default(),
            })
        }
        ClientWords::Allow { name, volume, rights } => {
            let (volume, rights) = granted(volume, rights)?;
            AccessCommand::Allow(Allow { name: name.clone(), volume, rights })
        }
        ClientWords::Revoke { name, volume } => {
            AccessCommand::Revoke(Revoke { name: name.clone(), volume: volume.clone() })
        }
        ClientWords::Invite { name, volume, rights } => {
            let (volume, rights) = granted(volume, rights)?;
            AccessCommand::Invite(Invite { name: name.clone(), volume, rights })
        }
        ClientWords::Join(_) => return Ok(None),
    }))
}

/// The volume and the rights of `VOLNAME[:/FOLDER] RIGHTS...`.
fn granted(place: &str, rights: &[String]) -> Result<(String, Rights), String> {
    let (volume, folder) = place.split_once(':').unwrap_or((place, "/"));
    let rights = Rights::of_words(folder, rights.iter().map(String::as_str)).map_err(|error| error.to_string())?;
    Ok((volume.to_owned(), rights))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::command::{Invocation, Misuse, parse};

    fn parsed(line: &str, is_mortar: bool) -> Result<Invocation, Misuse> {
        parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>(), is_mortar)
    }

    #[test]
    fn a_folder_and_rights_follow_the_volume() {
        let Ok(Invocation::Command(command)) = parsed("client allow kolab imap0:/spool/ ro squash=root", true) else {
            panic!("a command");
        };
        let (name, volume, rights) = ("kolab".to_owned(), "imap0".to_owned(), "ro squash=root /spool".parse().unwrap());
        assert_eq!(command, Command::Access(AccessCommand::Allow(Allow { name, volume, rights })));
        let misspelt = parsed("client allow kolab imap0 readonly", true);
        assert!(matches!(misspelt, Err(Misuse::Usage { why, .. }) if why.contains("\"readonly\" is no right")));
    }

    #[test]
    fn the_gluster_command_has_none_of_these_words() {
        for line in ["client list", "pool secure", "peer revoke gfs2"] {
            assert!(
                parsed(line, true).is_ok() && matches!(parsed(line, false), Err(Misuse::UnknownWord { .. })),
                "{line}"
            );
        }
    }
}

//! Admins and scripts of GlusterFS make a node new by emptying `/var/lib/glusterd`. That works on a node that began
//! under the name `glusterd` and is started by that name: its configuration is then set aside.
//!
//! Removing the folder itself does not count, because Debian does that when GlusterFS's packages are purged.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// In GlusterFS's folder: a file whose absence shows that the folder was emptied.
const SIGN: &str = "mortar";
const SIGN_TEXT: &str = "Mortar keeps this node's configuration in /var/lib/mortar.\n\
                         If this file is missing when `glusterd` starts, the node begins anew.\n";
/// In the data folder: which folder has got the sign.
const RECORD: &str = "glusterd-folder";
/// The prefix of the folders that hold the configurations that were set aside.
const FORMER: &str = "former-";
/// The admin's own files, which belong to no pool.
const KEPT: [&str; 3] = ["hooks", "groups", RECORD];

/// GlusterFS's folder and Mortar's.
pub(crate) struct Folders<'a> {
    pub(crate) glusterd: &'a Path,
    pub(crate) data: &'a Path,
}

impl Folders<'_> {
    /// Whether the folder that got the sign is still there, without the sign.
    pub(crate) fn is_emptied(&self) -> bool {
        let record = std::fs::read_to_string(self.data.join(RECORD)).ok();
        record.is_some() && record == self.identity() && matches!(self.glusterd.join(SIGN).try_exists(), Ok(false))
    }

    /// Moves the node's configuration to a new folder, and returns that. If this is interrupted, the next start moves
    /// the rest to the same folder.
    pub(crate) fn set_aside(&self) -> io::Result<PathBuf> {
        let unfinished = self.data.join(format!("{FORMER}unfinished"));
        std::fs::create_dir_all(&unfinished)?;
        let names: Vec<_> =
            std::fs::read_dir(self.data)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
        for name in &names {
            if !name.to_str().is_some_and(|name| KEPT.contains(&name) || name.starts_with(FORMER)) {
                std::fs::rename(self.data.join(name), unfinished.join(name))?;
            }
        }
        let mut candidates = (1..=names.len()).map(|number| self.data.join(format!("{FORMER}{number}")));
        let aside = candidates.find(|folder| !folder.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
        std::fs::rename(unfinished, &aside)?;
        std::fs::remove_file(self.data.join(RECORD))?;
        Ok(aside)
    }

    /// Leaves the sign if the node is new, and GlusterFS's folder exists but holds no node of GlusterFS.
    pub(crate) fn sign_if_new(&self) -> io::Result<()> {
        if self.data.join("node.json").exists()
            || !self.glusterd.is_dir()
            || self.glusterd.join("glusterd.info").exists()
        {
            return Ok(());
        }
        // The sign must be on the disk first: a record without it would mean that the folder was emptied.
        let sign = self.glusterd.join(SIGN);
        std::fs::write(&sign, SIGN_TEXT)?;
        for written in [&sign, self.glusterd] {
            std::fs::File::open(written)?.sync_all()?;
        }
        let Some(identity) = self.identity() else { return std::fs::remove_file(sign) };
        std::fs::create_dir_all(self.data)?;
        std::fs::write(self.data.join(RECORD), identity)
    }

    /// The inode number and birth time of GlusterFS's folder. The number alone may be given to a later folder.
    fn identity(&self) -> Option<String> {
        let folder = std::fs::metadata(self.glusterd).ok()?;
        let born = folder.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(format!("{} {}\n", folder.ino(), born.as_nanos()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Runs `test` on a node that has started once. `prepare` may fill the folders before that.
    fn on_a_node(prepare: impl FnOnce(&Folders<'_>), test: impl FnOnce(&Folders<'_>)) {
        let root = tempfile::tempdir().unwrap();
        let (glusterd, data) = (root.path().join("glusterd"), root.path().join("mortar"));
        fs::create_dir(&glusterd).unwrap();
        fs::create_dir_all(data.join("hooks")).unwrap();
        let folders = Folders { glusterd: &glusterd, data: &data };
        prepare(&folders);
        folders.sign_if_new().unwrap();
        fs::write(data.join("node.json"), "first").unwrap();
        assert!(!folders.is_emptied());
        test(&folders);
    }

    fn empty(folder: &Path) {
        fs::read_dir(folder).unwrap().for_each(|entry| fs::remove_file(entry.unwrap().path()).unwrap());
    }

    #[test]
    fn an_emptied_folder_sets_the_configuration_aside_each_time() {
        on_a_node(
            |_| {},
            |folders| {
                for (aside, node) in [("former-1", "first"), ("former-2", "second")] {
                    empty(folders.glusterd);
                    assert!(folders.is_emptied());
                    assert_eq!(folders.set_aside().unwrap(), folders.data.join(aside));
                    assert_eq!(fs::read_to_string(folders.data.join(aside).join("node.json")).unwrap(), node);
                    assert!(folders.data.join("hooks").exists() && !folders.is_emptied());
                    folders.sign_if_new().unwrap();
                    fs::write(folders.data.join("node.json"), "second").unwrap();
                }
            },
        );
    }

    #[test]
    fn an_interrupted_move_ends_with_the_whole_configuration_in_one_folder() {
        on_a_node(
            |_| {},
            |folders| {
                empty(folders.glusterd);
                let unfinished = folders.data.join("former-unfinished");
                fs::create_dir(&unfinished).unwrap();
                fs::write(unfinished.join("pool.redb"), "moved").unwrap();
                assert!(folders.is_emptied());
                let aside = folders.set_aside().unwrap();
                assert!(aside.join("pool.redb").exists() && aside.join("node.json").exists() && !unfinished.exists());
            },
        );
    }

    #[test]
    fn a_purged_folder_does_not_count_even_if_it_is_made_again() {
        on_a_node(
            |_| {},
            |folders| {
                fs::remove_dir_all(folders.glusterd).unwrap();
                assert!(!folders.is_emptied());
                // Birth times advance with the kernel's tick.
                std::thread::sleep(std::time::Duration::from_millis(20));
                fs::create_dir(folders.glusterd).unwrap();
                assert!(!folders.is_emptied());
            },
        );
    }

    #[test]
    fn an_older_node_and_a_host_of_glusterfs_keep_their_configuration() {
        let stays = |folders: &Folders<'_>| {
            empty(folders.glusterd);
            assert!(!folders.is_emptied());
        };
        on_a_node(|folders| fs::write(folders.data.join("node.json"), "").unwrap(), stays);
        on_a_node(|folders| fs::write(folders.glusterd.join("glusterd.info"), "").unwrap(), stays);
    }
}

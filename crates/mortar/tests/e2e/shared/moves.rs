//! Names that both hosts move.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Each host moves a directory that its kernel still knows under another parent.
pub(super) fn both_move_a_directory(mounts: &[PathBuf; 2]) -> Result<()> {
    let path = |turn: usize| format!("moves/{}/{turn}", turn % 3);
    for made in ["moves/1", "moves/2", &path(0)] {
        fs::create_dir_all(mounts[0].join(made))?;
    }
    for (turn, mount) in mounts.iter().cycle().take(12).enumerate() {
        fs::rename(mount.join(path(turn)), mount.join(path(turn + 1)))?;
    }
    Ok(())
}

/// Renames as mv(1) does.
fn mv(mount: &Path, old: &str, new: &str) -> rustix::io::Result<()> {
    renameat_with(CWD, mount.join(old), CWD, mount.join(new), RenameFlags::NOREPLACE)
}

pub(super) fn a_moved_name_is_recalled([here, there]: &[PathBuf; 2]) -> Result<()> {
    fs::create_dir_all(here.join("jobs/new"))?;
    fs::write(here.join("jobs/draft"), "first")?;
    mv(here, "jobs/draft", "jobs/new/job")?;
    fs::rename(there.join("jobs/new/job"), there.join("jobs/done"))?;
    fs::write(here.join("jobs/new/job"), "second")?;
    ensure!(fs::read_to_string(there.join("jobs/done"))? == "first", "the second job has overwritten the first");
    Ok(())
}

pub(super) fn one_mv_wins([here, there]: &[PathBuf; 2]) -> Result<()> {
    fs::create_dir(here.join("taken"))?;
    for round in 0..30 {
        let old = format!("taken/{round}");
        fs::write(here.join(&old), "mail")?;
        let names = ["a", "b"].map(|host| format!("{old}{host}"));
        let won = std::thread::scope(|scope| {
            let other = scope.spawn(|| mv(there, &old, &names[1]).is_ok());
            [mv(here, &old, &names[0]).is_ok(), other.join().unwrap()]
        });
        let found = names.map(|name| here.join(name).exists());
        ensure!(won[0] != won[1] && found == won, "round {round}: {won:?} have won, and {found:?} exist");
    }
    Ok(())
}

/// One host renames a file while the other replaces it.
pub(super) fn both_see_which_file_has_moved([here, there]: &[PathBuf; 2]) -> Result<()> {
    for round in 0..100 {
        fs::create_dir(here.join(format!("race{round}")))?;
        let [first, second, target] = ["first", "second", "target"].map(|name| format!("race{round}/{name}"));
        fs::write(there.join(&second), "second")?;
        fs::write(here.join(&first), "first")?;
        std::thread::scope(|scope| {
            let other = scope.spawn(|| fs::rename(there.join(&second), there.join(&first)));
            std::thread::sleep(Duration::from_micros(round * 50));
            fs::rename(here.join(&first), here.join(&target)).and_then(|()| other.join().unwrap())
        })?;
        let read = [fs::read_to_string(here.join(&target))?, fs::read_to_string(there.join(&target))?];
        ensure!(read[0] == read[1], "round {round}: the hosts read {read:?}");
    }
    Ok(())
}

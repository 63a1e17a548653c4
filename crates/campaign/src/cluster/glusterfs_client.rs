//! Crashes of GlusterFS's client. Its errors are excused, so no ledger shows that it has died.

use std::fs;

use anyhow::{Context as _, Result, anyhow};

use super::Cluster;
use crate::event::Declined;
use crate::setup::GLUSTERFS_CLIENT;

/// The client begins the report of a fatal signal with this line.
const CRASH_REPORT: &str = "pending frames:";
/// GlusterFS's message id for a failed request to a thin arbiter.
const THIN_ARBITER_HAS_FAILED: &str = " E [MSGID: 108044] ";

#[derive(Debug, PartialEq, Eq)]
enum Crash {
    /// The crash that `docs/failures.md` names: a connection has ended, and no answer of Mortar's had a part in it.
    WithoutThinArbiter,
    Unknown,
}

fn crash_in(log: &str) -> Option<Crash> {
    // Lines begin with their time. Before the report, the client writes older ones that it has held back.
    let last = log.split_once(CRASH_REPORT)?.0.lines().filter(|line| line.starts_with('[')).max().unwrap_or_default();
    let is_known = last.contains(THIN_ARBITER_HAS_FAILED) && last.ends_with("[Transport endpoint is not connected]");
    Some(if is_known { Crash::WithoutThinArbiter } else { Crash::Unknown })
}

impl Cluster {
    /// Fails if GlusterFS's client has crashed. After its known crash it is mounted again, and the error is [`Declined`].
    pub(crate) fn check_glusterfs_client(&self) -> Result<()> {
        if !self.setup.glusterfs {
            return Ok(());
        }
        let log = self.lab.dir().join(GLUSTERFS_CLIENT).join("log/glusterfs/srv-volume.log");
        let text = fs::read(&log).with_context(|| format!("read {}", log.display()))?;
        match crash_in(&String::from_utf8_lossy(&text)) {
            None => Ok(()),
            Some(Crash::Unknown) => Err(anyhow!("GlusterFS's client has crashed; see its log")),
            Some(Crash::WithoutThinArbiter) => {
                fs::rename(&log, log.with_extension("crashed.log"))?;
                self.abort_mount(GLUSTERFS_CLIENT)?;
                self.mount(GLUSTERFS_CLIENT)?;
                Err(anyhow!("GlusterFS's client has crashed when it lost its thin arbiter").context(Declined))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_right_after_the_loss_of_the_thin_arbiter_is_known() {
        let lost =
            "[10:40:42] E [MSGID: 108044] 0-v-replicate-0: Failing SETATTR [Transport endpoint is not connected]\n";
        let (earlier, later) = ("[10:40:41] I connected\n", "[10:40:43] W failed\n");
        let report = "pending frames:\nsignal received: 11\n";
        assert_eq!(crash_in(&[earlier, lost].concat()), None);
        assert_eq!(crash_in(&[lost, earlier, report].concat()), Some(Crash::WithoutThinArbiter));
        assert_eq!(crash_in(&[lost, later, report].concat()), Some(Crash::Unknown));
    }
}

//! The work of a mail server, and its judge: what a sync has acknowledged survives every fault.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use mortar_types::fop::{Fsync, Fsyncdir, Opendir, Releasedir, Unlink};
use mortar_types::{Errno, Gfid, Reply, Request};

use super::ledger::contents;
use super::process::RuleProcess;
use crate::walk::Tree;

/// The longest pause before a step, so that faults meet every part of it.
const PAUSE_MS_MAX: u64 = 400;

/// What syncs have acknowledged of a mail. Its name is its number.
pub(super) struct SyncedMail {
    gfid: Gfid,
    /// Whether the mail is in a folder. A folder is missing while a change of it is not synced.
    is_in: BTreeMap<Gfid, bool>,
    /// The folders of which at least one has the mail. Empty once its removal has begun.
    in_one_of: Vec<Gfid>,
}

impl SyncedMail {
    pub(super) fn check(&self, number: u64, tree: &Tree) -> Result<(), String> {
        let gfid = self.gfid;
        let has = |dir: &Gfid| tree.names.get(&(*dir, number.to_string().into())) == Some(&gfid);
        if let Some((dir, is_in)) = self.is_in.iter().find(|(dir, is_in)| has(dir) != **is_in) {
            return Err(format!("{}: mail {number} ({gfid}) in {dir}", if *is_in { "lost" } else { "back" }));
        }
        if self.in_one_of.is_empty() {
            return Ok(());
        }
        if !self.in_one_of.iter().any(has) {
            return Err(format!("lost: mail {number} ({gfid}) has neither name of its last rename"));
        }
        let is_whole = tree.files.get(&gfid).is_some_and(|(_, data)| *data == contents(number));
        if is_whole { Ok(()) } else { Err(format!("not whole: mail {number} ({gfid})")) }
    }
}

impl RuleProcess {
    /// Delivers a mail, or takes an earlier one a step further. A mail whose step has failed is left alone.
    pub(super) async fn deliver_or_move(&mut self, [tmp, new, cur]: [Gfid; 3]) -> Result<(), Errno> {
        tokio::time::sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
        let (number, from) = if self.mails.is_empty() || self.rng.chance(50) {
            (self.write_mail(tmp).await?, tmp)
        } else {
            self.mails.swap_remove(self.rng.index(self.mails.len()))
        };
        let (to, synced) = match from {
            _ if from == tmp => (Some(new), vec![new]),
            _ if from == new => (Some(cur), vec![cur, new]),
            _ => (None, vec![cur]),
        };
        // As on Linux, only a directory that was open at the time of a loss is sure to report it.
        let mut open = Vec::new();
        let outcome = async {
            for gfid in synced {
                let Reply::OpenReply(reply) = self.call(Opendir { gfid, xdata: None }, &[]).await? else {
                    return Err(Errno::EPROTO);
                };
                open.push((gfid, reply.fd));
            }
            self.take_mail(number, from, to).await?;
            for &(gfid, fd) in &open {
                self.sync(Fsyncdir { gfid, fd, datasync: 0, xdata: None }.into()).await?;
                self.with_mail(number, |mail| mail.is_in.insert(gfid, Some(gfid) == to));
            }
            Ok(())
        };
        let outcome = outcome.await;
        for (gfid, fd) in open {
            let _closed = self.call(Releasedir { gfid, fd, xdata: None }, &[]).await;
        }
        outcome.map(|()| self.mails.extend(to.map(|to| (number, to))))
    }

    async fn write_mail(&mut self, tmp: Gfid) -> Result<u64, Errno> {
        let number = self.next_number();
        let (gfid, fd) = self.create_open(tmp, number.to_string().into(), &[]).await?;
        let outcome = match self.write((gfid, fd), 0, contents(number)).await {
            Ok(()) => self.sync(Fsync { gfid, fd, datasync: 0, xdata: None }.into()).await,
            failure => failure,
        };
        self.close((gfid, fd)).await;
        outcome?;
        let mail = SyncedMail { gfid, is_in: [(tmp, true)].into(), in_one_of: vec![tmp] };
        self.all.ledger.lock().synced.insert(number, mail);
        Ok(number)
    }

    async fn take_mail(&self, number: u64, from: Gfid, to: Option<Gfid>) -> Result<(), Errno> {
        let name = Bytes::from(number.to_string());
        let gfid = self.look_up(from, name.clone(), &[]).await?;
        self.with_mail(number, |mail| {
            mail.is_in.remove(&from);
            mail.in_one_of = to.map_or_else(Vec::new, |to| vec![from, to]);
        });
        match to {
            Some(to) => self.rename(gfid, (from, name.clone()), (to, name), &[]).await,
            None => self.call_on(Some(gfid), Unlink { parent: from, name, flags: 0, xdata: None }, &[]).await.map(drop),
        }
    }

    async fn sync(&self, request: Request) -> Result<(), Errno> {
        self.call(request, self.lost_file()).await.map(drop)
    }

    fn with_mail<T>(&self, number: u64, change: impl FnOnce(&mut SyncedMail) -> T) {
        change(self.all.ledger.lock().synced.get_mut(&number).expect("a process has only mails that it has synced"));
    }
}

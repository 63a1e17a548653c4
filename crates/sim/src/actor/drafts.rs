//! An application that makes files under one name and leaves them under another, as rsync and git do. It works in a
//! directory of its own, so its mount answers early and sends the changes of a file as one request.

use bytes::Bytes;
use mortar_types::Gfid;
use mortar_types::fop::Write;

use super::Actor;
use crate::history::{Register, Value};

const FILES_IN_A_ROW: usize = 4;

impl Actor {
    pub(super) async fn draft_step(&mut self) -> &'static str {
        let Some(&folder) = self.dirs.get(1) else {
            let name = self.new_name();
            self.look_up(self.dirs[0], name.clone()).await;
            self.make_dir(self.dirs[0], name).await;
            return "mkdir";
        };
        for _ in 0..FILES_IN_A_ROW {
            self.draft(folder).await;
            self.close_one().await;
        }
        "drafts"
    }

    fn new_name(&mut self) -> Bytes {
        self.number += 1;
        format!("n{:x}", self.number).into()
    }

    async fn draft(&mut self, folder: Gfid) {
        let (draft, name) = (self.new_name(), self.new_name());
        for name in [&draft, &name] {
            self.look_up(folder, name.clone()).await;
        }
        self.files.clear();
        self.create_file(folder, draft.clone()).await;
        let Some(&(gfid, fd)) = self.open.last() else { return };
        let writes = vec![(Register::Block(gfid, 0), Value::Number(self.number))];
        let begun = self.begin(|| format!("write {gfid} 0 {}", self.number), writes);
        let outcome = self.write_all(Write::new(gfid, fd, 0, self.number.to_le_bytes().to_vec())).await;
        self.end(begun, &outcome, |()| None);
        if self.rng.chance(50) {
            self.setattr().await;
        }
        let way = self.rng.below(3);
        if way == 0 {
            self.rename_name((folder, draft), (folder, name)).await;
        } else if way == 1 || self.link_name(gfid, folder, name).await {
            // `unlink_name` has already recorded a refusal in the history.
            let _refused = self.unlink_name(folder, draft).await;
        }
        if self.rng.chance(25) {
            self.fsync().await;
        }
    }
}

//! What the bricks that have joined the set empty say of themselves: whether they are still being filled, and which
//! others they doubt ([`mortar_logic::replicate::doubts`]).

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::replicate::changelog::Keys;
use mortar_logic::replicate::doubts::know_enough;
use mortar_types::fop::Getxattr;
use mortar_types::{ChildSet, Context, Errno, Fops, Gfid, Pid, SubvolId, SubvolMap, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How often a brick is asked whether it is still being filled.
const ASKED_EVERY: Duration = Duration::from_secs(1);

type Bricks = SubvolMap<Arc<dyn Fops>>;

/// The last answer of each brick that has been asked.
#[derive(Default)]
pub struct Newcomers(Mutex<Vec<Answer>>);

#[derive(Clone, Copy)]
struct Answer {
    brick: SubvolId,
    connection: u64,
    at: Instant,
    /// `None`: the brick has been filled.
    doubts: Option<ChildSet>,
}

impl Newcomers {
    /// The bricks that are not known to have been filled.
    pub fn filling(&self, bricks: &Bricks) -> ChildSet {
        bricks.select(|id, _| self.doubts_of(bricks, id).is_some())
    }

    /// The bricks that any of `members` doubts. A new brick that has not answered doubts all.
    pub fn doubted(&self, bricks: &Bricks, members: ChildSet) -> ChildSet {
        members.iter().filter_map(|id| self.doubts_of(bricks, id)).fold(ChildSet::NONE, ChildSet::or)
    }

    /// Whether the quorum `members` may serve, by what the bricks have said so far.
    pub fn allow(&self, bricks: &Bricks, members: ChildSet) -> bool {
        let doubted = self.doubted(bricks, members);
        doubted.is_empty() || know_enough(members, ChildSet::all(bricks.len()), self.filling(bricks), doubted)
    }

    /// Asks the new bricks that have not answered lately. `marks` names the bricks of the set.
    pub async fn ask(&self, bricks: &Bricks, marks: &Keys) {
        for id in self.filling(bricks).iter() {
            if self.answer(bricks, id).is_some_and(|answer| answer.at.elapsed() < ASKED_EVERY) {
                continue;
            }
            let (connection, name) = (bricks[id].connection(), Some(keys::FILLING.into()));
            let question = Getxattr { gfid: Gfid::ROOT, name, xdata: None };
            let doubts = match bricks[id].fop(&Context::internal(Pid(0)), question).await {
                Ok(reply) => {
                    let said = reply.dict.as_ref().and_then(|dict| dict.get_str(keys::FILLING)).unwrap_or_default();
                    let is_named =
                        |mark: &str| said.split(' ').any(|id| mark.strip_prefix(keys::XATTR_AFR_PREFIX) == Some(id));
                    Some(marks.pending.select(|_, mark| is_named(mark)))
                }
                Err(failure) if failure.errno == Errno::ENODATA => None,
                Err(_) => continue,
            };
            let mut answers = self.0.lock();
            answers.retain(|answer| answer.brick != id);
            answers.push(Answer { brick: id, connection, at: Instant::now(), doubts });
        }
    }

    fn doubts_of(&self, bricks: &Bricks, id: SubvolId) -> Option<ChildSet> {
        if !bricks[id].abilities().was_filling {
            return None;
        }
        self.answer(bricks, id).map_or_else(|| Some(ChildSet::all(bricks.len())), |answer| answer.doubts)
    }

    fn answer(&self, bricks: &Bricks, id: SubvolId) -> Option<Answer> {
        let connection = bricks[id].connection();
        self.0.lock().iter().find(|answer| (answer.brick, answer.connection) == (id, connection)).copied()
    }
}

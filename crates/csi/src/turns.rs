//! One call at a time for each key, such as a volume's id or a path.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::error::{Error, Result};

/// How long a call waits for another one on the same volume: long enough for pods that start together, and so short
/// that the retries behind a call that hangs do not pile up.
pub(crate) const CALL_PATIENCE: Duration = Duration::from_secs(10);

pub(crate) struct Turns {
    patience: Duration,
    taken: Mutex<HashSet<String>>,
    freed: Condvar,
}

/// Its keys are taken until it is dropped.
pub(crate) struct Turn<'a> {
    turns: &'a Turns,
    keys: Vec<String>,
}

impl Turns {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, taken: Mutex::default(), freed: Condvar::new() }
    }

    /// Takes all keys at once, so that two callers cannot wait for each other.
    pub(crate) fn take(&self, keys: &[&str]) -> Result<Turn<'_>> {
        let deadline = Instant::now() + self.patience;
        let mut taken = self.taken.lock();
        while let Some(key) = keys.iter().find(|key| taken.contains(**key)) {
            if Instant::now() >= deadline {
                return Err(Error::Pending((*key).to_owned()));
            }
            self.freed.wait_until(&mut taken, deadline);
        }
        let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
        taken.extend(keys.iter().cloned());
        Ok(Turn { turns: self, keys })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.taken.lock().retain(|key| !self.keys.contains(key));
        self.turns.freed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::Code;

    #[test]
    fn a_call_that_waits_too_long_is_aborted_and_takes_nothing() {
        let turns = Turns::new(Duration::from_millis(5));
        let first = turns.take(&["a"]).unwrap();
        assert_eq!(turns.take(&["b", "a"]).err().map(|error| error.code()), Some(Code::Aborted));
        assert!(turns.take(&["b"]).is_ok());
        drop(first);
        assert!(turns.take(&["a", "b"]).is_ok());
    }

    #[test]
    fn calls_with_one_key_never_overlap() {
        let (turns, inside) = (Turns::new(Duration::from_secs(60)), Mutex::new(()));
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let _turn = turns.take(&["a"]).unwrap();
                    let _alone = inside.try_lock().expect("two calls have the turn");
                    std::thread::sleep(Duration::from_millis(2));
                });
            }
        });
    }
}

//! Lower scheduling priority for background work.

use std::marker::PhantomData;
use std::sync::OnceLock;

/// The nice increment. A thread then gets about a tenth of a normal thread's share of a busy processor (sched(7), "The
/// nice value").
const NICE: i32 = 10;
const NICE_MAX: i32 = 19;

/// Permanently lowers the priority of this thread and of the threads that it starts.
pub fn give_way() {
    // Some sandboxes refuse this; the priority then stays as it is.
    let _ = rustix::process::nice(NICE);
}

/// A guard that lowers this thread's priority until it is dropped. It cannot move to another thread.
#[derive(Debug)]
pub struct GivingWay {
    usual: i32,
    stays: PhantomData<*const ()>,
}

impl GivingWay {
    /// `None` if the priority cannot be lowered, or could not be raised again (which needs `CAP_SYS_NICE`).
    pub fn begin() -> Option<Self> {
        static MAY_COME_BACK: OnceLock<bool> = OnceLock::new();
        // Test on a throwaway thread, which may be left with the low priority.
        let tried = || std::thread::spawn(|| step_aside().is_some_and(come_back)).join().unwrap_or(false);
        let usual = MAY_COME_BACK.get_or_init(tried).then(step_aside)??;
        Some(Self { usual, stays: PhantomData })
    }
}

impl Drop for GivingWay {
    fn drop(&mut self) {
        come_back(self.usual);
    }
}

/// Lowers the priority of this thread only, as Linux does it (getpriority(2), "C library/kernel differences"). Returns
/// the previous nice value.
fn step_aside() -> Option<i32> {
    let usual = rustix::process::getpriority_process(None).ok()?;
    rustix::process::setpriority_process(None, (usual + NICE).min(NICE_MAX)).ok()?;
    Some(usual)
}

fn come_back(usual: i32) -> bool {
    rustix::process::setpriority_process(None, usual).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nice() -> i32 {
        rustix::process::nice(0).unwrap()
    }

    #[test]
    fn a_thread_that_gives_way_is_nicer() {
        let nice = std::thread::spawn(|| {
            give_way();
            nice()
        });
        assert!(nice.join().unwrap() >= NICE);
    }

    #[test]
    fn a_thread_gives_way_for_a_while_only() {
        for usual in [0, 15] {
            let values = std::thread::spawn(move || {
                let before = rustix::process::nice(usual).unwrap();
                let giving_way = GivingWay::begin();
                let meanwhile = giving_way.is_some().then(nice);
                drop(giving_way);
                (before, meanwhile, nice())
            });
            let (before, meanwhile, after) = values.join().unwrap();
            assert!(meanwhile.is_none_or(|meanwhile| meanwhile == (before + NICE).min(NICE_MAX)), "{meanwhile:?}");
            assert_eq!(after, before);
        }
    }
}

//! Where the time of a slow operation went: in the mount, on the network, in a brick, on its disk.

use mortar_api::metrics::{BrickCall, SlowOperation};

/// The parts of an operation's time, in microseconds. Together they are all of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeSpent {
    /// Before, between and after the calls to bricks.
    pub mount: u64,
    /// Between the mount and a brick, including waits in both hosts' queues.
    pub network: u64,
    /// In the brick's process: waits for locks and for other calls.
    pub brick: u64,
    pub disk: u64,
    /// In calls to bricks that do not report their own time.
    pub unknown: u64,
}

/// Splits the operation's time, and returns the calls that it waited for. Works backwards from the end: at each moment
/// the operation waited for the call that ended last.
pub fn way(operation: &SlowOperation) -> (TimeSpent, Vec<&BrickCall>) {
    let end = |call: &&BrickCall| call.after_us + call.took_us;
    let (mut way, mut waited_for, mut at) = (TimeSpent::default(), Vec::new(), operation.took_us);
    while let Some(call) = operation.calls.iter().filter(|call| end(call) <= at && call.took_us > 0).max_by_key(end) {
        way.mount += at - end(&call);
        match (call.brick_us, call.disk_us) {
            (Some(brick), Some(disk)) => {
                // Two hosts have two clocks, so the brick may report a little more than the mount measured.
                let brick = brick.min(call.took_us);
                let disk = disk.min(brick);
                way.network += call.took_us - brick;
                way.brick += brick - disk;
                way.disk += disk;
            }
            _ => way.unknown += call.took_us,
        }
        waited_for.push(call);
        at = call.after_us;
    }
    way.mount += at;
    waited_for.reverse();
    (way, waited_for)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(after_us: u64, took_us: u64, times: Option<(u64, u64)>) -> BrickCall {
        let (brick_us, disk_us) = times.unzip();
        BrickCall { after_us, took_us, brick_us, disk_us, ..BrickCall::default() }
    }

    #[test]
    fn of_calls_at_once_the_last_one_counts() {
        let calls = vec![
            call(10, 50, Some((40, 30))),
            call(100, 300, Some((250, 200))),
            call(100, 700, Some((600, 590))),
            call(850, 100, None),
        ];
        let operation = SlowOperation { took_us: 1000, calls, ..SlowOperation::default() };
        let (way, waited_for) = way(&operation);
        let TimeSpent { mount, network, brick, disk, unknown } = way;
        assert_eq!((network, brick, disk, unknown), (10 + 100, 10 + 10, 30 + 590, 100));
        assert_eq!(mount + network + brick + disk + unknown, 1000, "{way:?}");
        assert_eq!(waited_for.len(), 3);
    }

    #[test]
    fn without_calls_all_of_it_is_the_mounts() {
        let operation = SlowOperation { took_us: 7, ..SlowOperation::default() };
        assert_eq!(way(&operation).0, TimeSpent { mount: 7, ..TimeSpent::default() });
    }
}

//! The last hours of this node's bricks: a ring of points for each, in memory. 1440 points of 16 bytes are 23 KB a brick.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use mortar_api::history::{BrickHistory, History, POINTS_MAX, Point, STEP_MS};
use mortar_api::metrics::Counted;

use super::sample::{Kind, Sample, rates};

/// The ring of points of each brick, by volume and path.
#[derive(Default)]
pub(super) struct Rings(HashMap<(String, String), Ring>);

struct Ring {
    /// The step that is being filled. `began_ms` and `before` are the time and the counters at its start.
    step: u64,
    began_ms: u64,
    before: Counted,
    /// The finished points, oldest first. The last one belongs to the step before `step`.
    points: VecDeque<Option<Point>>,
}

impl Rings {
    pub(super) fn note(&mut self, sample: &Sample, now_ms: u64) {
        for process in sample.processes.iter().filter(|process| process.kind == Kind::Brick && process.pid.is_some()) {
            // HOST:/PATH, where the host may be an address with colons.
            let Some(path) = process.name.find(":/").and_then(|at| process.name.get(at + 1..)) else { continue };
            let (key, counted) = ((process.volume.clone(), path.to_owned()), &process.observed.counted);
            let begin =
                || Ring { step: now_ms / STEP_MS, began_ms: now_ms, before: counted.clone(), points: VecDeque::new() };
            self.0.entry(key).or_insert_with(begin).note(counted, now_ms);
        }
        // Bricks that have left are forgotten with their last point.
        let oldest = (now_ms / STEP_MS).saturating_sub(POINTS_MAX as u64);
        self.0.retain(|_, ring| ring.step >= oldest);
    }

    pub(super) fn read(&self) -> Vec<BrickHistory> {
        let read = |((volume, path), ring): (&(String, String), &Ring)| BrickHistory {
            volume: volume.clone(),
            path: path.clone(),
            first_step: ring.step.saturating_sub(ring.points.len() as u64),
            points: ring.points.iter().copied().collect(),
        };
        self.0.iter().map(read).collect()
    }
}

impl Ring {
    fn note(&mut self, counted: &Counted, now_ms: u64) {
        let step = now_ms / STEP_MS;
        if step <= self.step {
            return;
        }
        let rates = rates(&self.before, counted, Duration::from_millis(now_ms.saturating_sub(self.began_ms)));
        self.points.push_back(Some(Point {
            operations_per_s: rates.operations_per_s as f32,
            read_bytes_per_s: rates.read_bytes_per_s as f32,
            written_bytes_per_s: rates.written_bytes_per_s as f32,
            p99_us: rates.p99_us.unwrap_or(0) as f32,
        }));
        // Steps without a sample become a gap. Its length is limited, because the clock may have jumped forward.
        let gap = (step - self.step - 1).min(POINTS_MAX as u64);
        self.points.extend((0..gap).map(|_| None));
        while self.points.len() > POINTS_MAX {
            self.points.pop_front();
        }
        (self.step, self.began_ms, self.before) = (step, now_ms, counted.clone());
    }
}

/// Combines the bricks' points into points per volume. Each brick comes with the number of its replica set. Every brick
/// of a set gets the same writes, so only the highest write rate of each set is counted.
pub(super) fn together(by_volume: BTreeMap<String, Vec<(usize, BrickHistory)>>, now_ms: u64) -> History {
    let end = now_ms / STEP_MS;
    let all = by_volume.values().flatten();
    let first =
        all.map(|(_, brick)| brick.first_step).min().unwrap_or(end).clamp(end.saturating_sub(POINTS_MAX as u64), end);
    let of_volume = |bricks: &Vec<(usize, BrickHistory)>| {
        let of_step = |step: u64| {
            let at = |brick: &BrickHistory| {
                let at = usize::try_from(step.checked_sub(brick.first_step)?).ok()?;
                brick.points.get(at).copied().flatten()
            };
            let points: Vec<(usize, Point)> =
                bricks.iter().filter_map(|(set, brick)| Some((*set, at(brick)?))).collect();
            let mut written: BTreeMap<usize, f32> = BTreeMap::new();
            for (set, point) in &points {
                let most = written.entry(*set).or_default();
                *most = most.max(point.written_bytes_per_s);
            }
            (!points.is_empty()).then(|| Point {
                operations_per_s: points.iter().map(|(_, point)| point.operations_per_s).sum(),
                read_bytes_per_s: points.iter().map(|(_, point)| point.read_bytes_per_s).sum(),
                written_bytes_per_s: written.values().sum(),
                p99_us: points.iter().map(|(_, point)| point.p99_us).fold(0.0, f32::max),
            })
        };
        (first..end).map(of_step).collect()
    };
    let volumes = by_volume.iter().map(|(name, bricks)| (name.clone(), of_volume(bricks))).collect();
    History { end_ms: end * STEP_MS, step_ms: STEP_MS, volumes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(bytes_written: u64) -> Counted {
        Counted { bytes_written, ..Counted::default() }
    }

    fn ring() -> Ring {
        Ring { step: 100, began_ms: 100 * STEP_MS, before: counted(0), points: VecDeque::new() }
    }

    #[test]
    fn a_point_is_made_at_the_end_of_its_step_and_gaps_stay_gaps() {
        let mut ring = ring();
        ring.note(&counted(5), 100 * STEP_MS + 9000);
        assert!(ring.points.is_empty());
        ring.note(&counted(15_000), 101 * STEP_MS);
        assert_eq!(ring.points[0].map(|point| point.written_bytes_per_s), Some(1000.0));
        ring.note(&counted(15_000), 104 * STEP_MS);
        assert_eq!((ring.points.len(), ring.points[3]), (4, None));
    }

    #[test]
    fn memory_is_bounded_whatever_the_clock_does() {
        let mut ring = ring();
        ring.note(&counted(0), u64::MAX / 2);
        assert_eq!(ring.points.len(), POINTS_MAX);
    }

    #[test]
    fn copies_count_once_and_sets_add_up() {
        let brick = |first_step, written: f32| BrickHistory {
            volume: "v".to_owned(),
            path: "/b".to_owned(),
            first_step,
            points: vec![Some(Point { written_bytes_per_s: written, read_bytes_per_s: 1.0, ..Point::default() }); 2],
        };
        let bricks = vec![(0, brick(8, 10.0)), (0, brick(8, 12.0)), (1, brick(9, 5.0))];
        let history = together(BTreeMap::from([("v".to_owned(), bricks)]), 11 * STEP_MS);
        let written: Vec<Option<f32>> =
            history.volumes["v"].iter().map(|point| point.map(|point| point.written_bytes_per_s)).collect();
        assert_eq!(written, [Some(12.0), Some(17.0), Some(5.0)]);
        assert_eq!(history.end_ms, 11 * STEP_MS);
    }
}

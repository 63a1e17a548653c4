//! The documents of `volume profile --xml` and `volume top --xml`.

use mortar_api::metrics::Counted;
use mortar_api::profile::{BrickProfile, BrickTop, ProfileAction};

use super::profile::{average, ordered, sizes, when};
use super::xml_element::{Element, leaf, node};
use crate::profile::{Parts, TopBy};

pub(super) const fn number(action: ProfileAction) -> u8 {
    match action {
        ProfileAction::Start => 1,
        ProfileAction::Stop => 2,
        ProfileAction::Info { .. } | ProfileAction::Clear => 3,
    }
}

pub(super) fn profile(name: &str, action: ProfileAction, parts: Parts, bricks: &[BrickProfile]) -> Element {
    let mut children = vec![leaf("volname", name), leaf("profileOp", number(action))];
    if number(action) == 3 {
        children.push(leaf("brickCount", bricks.len()));
        children.extend(bricks.iter().map(|brick| of_brick(action, parts, brick)));
    }
    node("volProfile", children)
}

fn of_brick(action: ProfileAction, parts: Parts, brick: &BrickProfile) -> Element {
    let mut children = vec![leaf("brickName", &brick.brick)];
    match &brick.stats {
        Some(_) if action == ProfileAction::Clear => children.push(leaf("clearStats", "Cleared stats.")),
        Some(stats) => {
            if parts != Parts::Interval {
                children.push(counted("cumulativeStats", &stats.cumulative, stats.cumulative_s));
            }
            if parts != Parts::Cumulative {
                children.push(counted("intervalStats", &stats.interval, stats.interval_s));
            }
        }
        None => {}
    }
    node("brick", children)
}

fn counted(name: &'static str, counted: &Counted, seconds: u64) -> Element {
    let blocks = sizes(counted).map(|(size, reads, writes)| {
        node("block", vec![leaf("size", size), leaf("reads", reads), leaf("writes", writes)])
    });
    let fops = counted.operations.iter().map(|operation| {
        let decimals = |ns: f64| format!("{ns:.6}");
        node(
            "fop",
            vec![
                leaf("name", &operation.kind),
                leaf("hits", operation.count),
                leaf("avgLatency", decimals(average(operation))),
                leaf("minLatency", decimals(operation.min_ns as f64)),
                leaf("maxLatency", decimals(operation.max_ns as f64)),
            ],
        )
    });
    node(
        name,
        vec![
            node("blockStats", blocks.collect()),
            node("fopStats", fops.collect()),
            leaf("duration", seconds),
            leaf("totalRead", counted.bytes_read),
            leaf("totalWrite", counted.bytes_written),
        ],
    )
}

pub(super) fn top(by: TopBy, bricks: &[BrickTop], limit: usize) -> Element {
    let of_brick = |brick: &BrickTop| {
        let files = ordered(by, brick.files.as_deref().unwrap_or_default(), limit);
        let mut children = vec![leaf("name", &brick.brick), leaf("members", files.len())];
        if by == TopBy::Open {
            children.extend([leaf("currentOpen", brick.open), leaf("maxOpen", brick.open), leaf("maxOpenTime", "N/A")]);
        }
        children.extend(files.into_iter().map(|file| {
            let mut entry = vec![leaf("filename", &file.path), leaf("count", by.of(file) as u64)];
            if matches!(by, TopBy::ReadPerf | TopBy::WritePerf) {
                let (clock, micros) = when(by, file);
                entry.push(leaf("time", format!("{clock}.{micros:06} +0000")));
            }
            node("file", entry)
        }));
        node("brick", children)
    };
    let mut children = vec![leaf("brickCount", bricks.len()), leaf("topOp", by.number())];
    children.extend(bricks.iter().map(of_brick));
    node("volTop", children)
}

//! Prometheus's text format (version 0.0.4), which it and most others read.
//!
//! The format has only three kinds of lines, so no library is used. Label values are text that users chose, and must be
//! escaped.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use mortar_api::metrics::{OperationCounts, SLOTS_US};

use super::{Kind, Metric};

/// A page of metrics that is being built.
#[derive(Debug, Default)]
pub struct Page(BTreeMap<&'static str, (&'static Metric, String)>);

impl Page {
    /// What `Content-Type` says of the text.
    pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    /// Adds a value; `labels` are those of the metric's labels, in their order.
    pub fn add(&mut self, metric: &'static Metric, labels: &[&str], value: f64) {
        debug_assert!(metric.labels.len() == labels.len() && metric.kind != Kind::Histogram, "{}", metric.name);
        let line = format!("{}{} {}\n", metric.name, braces(&pairs(metric, labels)), number(value));
        self.lines(metric).push_str(&line);
    }

    /// Adds the times of one kind of operation.
    pub fn time(&mut self, metric: &'static Metric, labels: &[&str], operation: &OperationCounts) {
        debug_assert!(metric.labels.len() == labels.len() && metric.kind == Kind::Histogram, "{}", metric.name);
        let (name, own) = (metric.name, pairs(metric, labels));
        let lines = self.lines(metric);
        let mut count = 0;
        for (at, in_slot) in operation.slots.iter().enumerate() {
            count += in_slot;
            let bound = SLOTS_US.get(at).map_or_else(|| "+Inf".to_owned(), |us| number(*us as f64 / 1e6));
            let mut with_bound = own.clone();
            with_bound.push(format!("le=\"{bound}\""));
            // Writing to a `String` cannot fail.
            let _ = writeln!(lines, "{name}_bucket{} {count}", braces(&with_bound));
        }
        let own = braces(&own);
        let _ = writeln!(lines, "{name}_sum{own} {}", number(operation.total_ns as f64 / 1e9));
        let _ = writeln!(lines, "{name}_count{own} {count}");
    }

    fn lines(&mut self, metric: &'static Metric) -> &mut String {
        &mut self.0.entry(metric.name).or_insert_with(|| (metric, String::new())).1
    }

    /// The page as Prometheus reads it.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (name, (metric, lines)) in &self.0 {
            let help = metric.help.replace('\\', r"\\").replace('\n', r"\n");
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {}\n{lines}", metric.kind.as_str());
        }
        text
    }
}

fn pairs(metric: &Metric, labels: &[&str]) -> Vec<String> {
    let quoted = |value: &str| value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
    metric.labels.iter().zip(labels).map(|(name, value)| format!("{name}=\"{}\"", quoted(value))).collect()
}

fn braces(pairs: &[String]) -> String {
    if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) }
}

/// Formats a value; whole numbers get no fraction.
fn number(value: f64) -> String {
    if value.is_nan() { "NaN".to_owned() } else { format!("{value}") }
}

#[cfg(test)]
mod tests {
    use super::super::names;
    use super::*;

    #[test]
    fn text_of_users_stays_within_its_label() {
        let mut page = Page::default();
        page.add(names::MEMBER_CONNECTED, &["a\"} 1\nb\\"], 1.0);
        page.add(names::POOL_QUORUM, &[], 0.0);
        let text = page.text();
        assert!(text.contains("mortar_member_connected{member=\"a\\\"} 1\\nb\\\\\"} 1\n"), "{text}");
        assert!(text.contains("\nmortar_pool_quorum 0\n"), "{text}");
        assert_eq!(text.lines().count(), 6);
    }

    #[test]
    fn times_are_a_histogram_that_counts_up() {
        let mut slots = vec![0; SLOTS_US.len() + 1];
        (slots[0], slots[2], slots[SLOTS_US.len()]) = (5, 3, 1);
        let operation =
            OperationCounts { kind: "READ".to_owned(), total_ns: 1_500_000_000, slots, ..OperationCounts::default() };
        let mut page = Page::default();
        page.time(names::BRICK_SECONDS, &["v", "gfs1:/b", "READ"], &operation);
        let text = page.text();
        let line =
            |start: &str| text.lines().find(|line| line.starts_with(start)).map(str::to_owned).unwrap_or_default();
        assert!(
            text.contains("operation=\"READ\",le=\"0.00005\"} 5\n") && text.contains("le=\"0.0001\"} 5\n"),
            "{text}"
        );
        assert!(text.contains("le=\"10\"} 8\n") && text.contains("le=\"+Inf\"} 9\n"), "{text}");
        assert!(line("mortar_brick_operation_seconds_sum").ends_with(" 1.5"));
        assert!(line("mortar_brick_operation_seconds_count").ends_with(" 9"));
    }
}

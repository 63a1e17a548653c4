//! Checks the files shipped for monitoring: the alerts match the table of faults, each fault fires only its own alert,
//! and the reference page and the dashboard use only existing metrics. `MORTAR_WRITE=1` regenerates the generated
//! files.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use mortar_logic::health::faults::{self, Fault};
use mortar_observe::metrics::{Page, names};
use mortar_testkit::needs::{self, Need};

const PROMTOOL: [Need; 1] = [Need::Program("/usr/bin/promtool", "prometheus")];

fn in_project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Checks that the file holds `expected`. With `MORTAR_WRITE` set, writes it first.
fn check_file(path: &str, expected: &str) {
    let file = in_project(path);
    if std::env::var_os("MORTAR_WRITE").is_some() {
        std::fs::write(&file, expected).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(found == expected, "{path} is not what the tables say: run this test with MORTAR_WRITE=1");
}

fn description(code: &str) -> String {
    format!("{{{{ $labels.subject }}}}. What to do: mortar status. More: mortar explain {code}")
}

fn rules() -> String {
    let mut text = "# Made from the table of faults (crates/logic/src/health/faults.rs). Every member tells of the whole pool, so that one that
# is asked is enough, and several make one alert.
groups:
  - name: mortar
    interval: 15s
    rules:
      - alert: MortarUnobserved
        expr: absent(mortar_pool_quorum)
        for: 1m
        labels:
          severity: error
        annotations:
          summary: No node of the pool gives metrics.
          description: Does Prometheus reach port 24010 of a member, and does mortard run there?
"
    .to_owned();
    for fault in faults::ALL {
        let Fault { code, title, .. } = fault;
        let _ = write!(
            text,
            "      - alert: {}
        expr: max without (instance, job) (mortar_finding{{code=\"{code}\"}}) > 0
        annotations:
          summary: '{}'
          description: '{}'
",
            fault.alert(),
            title.replace('\'', "''"),
            description(code),
        );
    }
    text
}

#[test]
fn the_alerts_are_those_of_the_table() {
    check_file("packaging/monitoring/alerts.yml", &rules());
}

/// The series that a node gives for one finding, as Prometheus stores it.
fn series(fault: &Fault, instance: &str) -> String {
    let mut page = Page::default();
    page.add(names::FINDING, &[fault.code, fault.severity.as_str(), "imap0", "gfs2:/srv/gfs/brick"], 1.0);
    let text = page.text();
    let line = text.lines().find(|line| line.starts_with("mortar_finding{")).unwrap();
    let series = line.rsplit_once("} ").unwrap().0;
    format!("{series},instance=\"{instance}\",job=\"mortar\"}}")
}

#[test]
fn each_fault_fires_its_alert_and_no_other() {
    if !needs::met("each_fault_fires_its_alert_and_no_other", &PROMTOOL) {
        return;
    }
    let rules = in_project("packaging/monitoring/alerts.yml").canonicalize().unwrap();
    let mut tests = format!("rule_files: [{}]\nevaluation_interval: 15s\ntests:\n", rules.display());
    for fault in faults::ALL {
        let _ = write!(
            tests,
            "  - interval: 15s\n    input_series:\n      - {{series: mortar_pool_quorum, values: '1x9'}}\n"
        );
        // Two members report the finding, and one of them falls silent: there is still one alert.
        for (instance, values) in [("gfs1:24010", "_ 1x8"), ("gfs3:24010", "_ 1x2")] {
            let _ = write!(tests, "      - series: '{}'\n        values: '{values}'\n", series(fault, instance));
        }
        tests.push_str("    alert_rule_test:\n");
        for other in faults::ALL {
            let _ = write!(tests, "      - eval_time: 2m\n        alertname: {}\n        exp_alerts:", other.alert());
            if other.code != fault.code {
                tests.push_str(" []\n");
                continue;
            }
            let (code, severity) = (fault.code, fault.severity.as_str());
            let _ = write!(
                tests,
                "\n          - exp_labels: {{code: {code}, severity: {severity}, volume: imap0, subject: 'gfs2:/srv/gfs/brick'}}
            exp_annotations:
              summary: '{}'
              description: '{}'\n",
                fault.title.replace('\'', "''"),
                description(code).replace("{{ $labels.subject }}", "gfs2:/srv/gfs/brick"),
            );
        }
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tests.yml");
    std::fs::write(&file, tests).unwrap();
    let output = Command::new("promtool").args(["test", "rules"]).arg(&file).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
}

#[test]
fn the_reference_has_every_metric() {
    let mut text = "# Metrics

Every node answers Prometheus's text format on port 24010 under `/metrics` ([observe.md](observe.md)). `mortar metrics` prints the metrics of a
client's mounts. Counters begin with their process.

| metric | kind | labels | meaning |
|---|---|---|---|
"
    .to_owned();
    for metric in names::ALL {
        let labels = metric.labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
        let _ = writeln!(text, "| `{}` | {} | {labels} | {} |", metric.name, metric.kind.as_str(), metric.help);
    }
    check_file("docs/metrics.md", &text);
}

/// The queries of the dashboard.
fn queries(value: &serde_json::Value, found: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_str() {
                    Some(query) if name == "expr" => found.push(query.to_owned()),
                    _ => queries(value, found),
                }
            }
        }
        serde_json::Value::Array(values) => values.iter().for_each(|value| queries(value, found)),
        _ => {}
    }
}

#[test]
fn the_dashboard_asks_for_metrics_that_there_are() {
    let text = std::fs::read_to_string(in_project("packaging/monitoring/grafana.json")).unwrap();
    let mut found = Vec::new();
    queries(&serde_json::from_str(&text).unwrap(), &mut found);
    assert!(found.len() > 10, "only {found:?}");
    let known: BTreeSet<&str> = names::ALL.iter().map(|metric| metric.name).collect();
    for query in &found {
        let words = query.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        for word in words.filter(|word| word.starts_with("mortar_")) {
            let name = ["_bucket", "_sum", "_count"].iter().find_map(|end| word.strip_suffix(end)).unwrap_or(word);
            assert!(known.contains(name), "{name} in {query}");
        }
    }
    if !needs::met("the_dashboard_asks_for_metrics_that_there_are", &PROMTOOL) {
        return;
    }
    // Wrap the queries in rules, so that promtool checks them.
    let mut rules = "groups:\n  - name: dashboard\n    rules:\n".to_owned();
    for (at, query) in found.iter().enumerate() {
        let query = query.replace("$__rate_interval", "1m").replace("$volume", ".*").replace('\'', "''");
        let _ = writeln!(rules, "      - {{record: 'query:{at}', expr: '{query}'}}");
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("rules.yml");
    std::fs::write(&file, rules).unwrap();
    let output = Command::new("promtool").args(["check", "rules"]).arg(&file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

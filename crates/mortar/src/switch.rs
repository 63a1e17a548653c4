//! `mortar adopt` and `mortar release`: from their words to what is printed.

use std::time::Duration;

use mortar_adopt::{Error, Patience, Report, adoption, release};
use mortar_cli::Output;
use mortar_cli::grammar::{Adopt, Switch};
use mortar_cli::run::print;
use mortar_logic::terminal_text::visible_json;

/// As for a finding that stops the command: trying again later does not help.
const FAILED: u8 = 2;

pub(crate) async fn adopt(words: &Adopt) -> Output {
    let report = match &words.from {
        Some(copy) => adoption::check_copy(copy),
        None if words.switch.check => adoption::check().await,
        None => adoption::run(patience(&words.switch), &say).await,
    };
    shown("adopt", &words.switch, report)
}

pub(crate) async fn release(words: &Switch) -> Output {
    let report = if words.check { release::check().await } else { release::run(patience(words), &say).await };
    shown("release", words, report)
}

fn patience(words: &Switch) -> Patience {
    Patience { wait: Duration::from_secs(words.wait.into()), force: words.force }
}

fn say(line: &str) {
    print(&Output::remark(line));
}

fn shown(name: &str, words: &Switch, report: Result<Report, Error>) -> Output {
    match report {
        Ok(report) if words.json => {
            let stdout = visible_json(&format!("{:#}", serde_json::json!(report))) + "\n";
            Output { stdout, stderr: String::new(), code: report.exit_code() }
        }
        Ok(report) => Output { stdout: report.to_string(), stderr: String::new(), code: report.exit_code() }.visible(),
        Err(error) if words.json => {
            let stdout = visible_json(&serde_json::json!({ "error": { "message": error.to_string() } }).to_string());
            Output { stdout: stdout + "\n", stderr: String::new(), code: FAILED }
        }
        Err(error) => Output::fail(format!("mortar {name}: {error}"), FAILED),
    }
}

//! The command line of the campaign.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser as _;
use mortar_campaign::Settings;

fn run(settings: &Settings) -> Result<bool> {
    let report = mortar_campaign::run(settings)?;
    if settings.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        println!("{report}");
    }
    report.verdict()
}

fn main() -> ExitCode {
    mortar_campaign::work_if_asked();
    match run(&Settings::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("mortar-campaign: {error:#}");
            ExitCode::from(2)
        }
    }
}

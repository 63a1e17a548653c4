//! What was found, each with a verdict and what to do, as text and as JSON.

use std::fmt;

use serde::Serialize;

/// The text lists so many pending heals in a row; the JSON has all.
const HEALS_SHOWN_MAX: usize = 20;

/// What a finding means for the command, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Fine,
    /// The command goes on, and the admin should know.
    Note,
    /// Applications could get errors if the command went on now. `--force` does so.
    Wait,
    /// The command refuses.
    Stop,
}

/// What kind of thing a finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    Host,
    Peer,
    Volume,
    Option,
    Snapshot,
    Task,
    Brick,
    Heal,
    SplitBrain,
    Hook,
    Group,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    pub topic: Topic,
    /// What it is about, such as `volume imap0`.
    pub subject: String,
    pub text: String,
    /// What to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl Finding {
    pub(crate) fn new(verdict: Verdict, topic: Topic, subject: impl Into<String>, text: impl Into<String>) -> Self {
        Self { verdict, topic, subject: subject.into(), text: text.into(), advice: None }
    }

    pub(crate) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match self.verdict {
            Verdict::Fine => "fine",
            Verdict::Note => "note",
            Verdict::Wait => "WAIT",
            Verdict::Stop => "STOP",
        };
        write!(f, "{word}  {}: {}", self.subject, self.text)?;
        self.advice.iter().flat_map(|advice| advice.lines()).try_for_each(|line| write!(f, "\n      {line}"))
    }
}

/// The worst verdict.
pub(crate) fn worst(findings: &[Finding]) -> Verdict {
    findings.iter().map(|finding| finding.verdict).max().unwrap_or(Verdict::Fine)
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The worst verdict of the findings.
    pub verdict: Verdict,
    pub summary: String,
    pub findings: Vec<Finding>,
}

impl Report {
    pub(crate) fn new(findings: Vec<Finding>, summary: impl Into<String>) -> Self {
        Self { verdict: worst(&findings), summary: summary.into(), findings }
    }

    /// The report of a check for `command`.
    pub(crate) fn of_check(findings: Vec<Finding>, command: &str) -> Self {
        let summary = match worst(&findings) {
            Verdict::Fine | Verdict::Note => format!("Nothing stands in the way of 'mortar {command}'."),
            Verdict::Wait => {
                format!("'mortar {command}' would wait for what is marked WAIT; --force goes on regardless.")
            }
            Verdict::Stop => format!("'mortar {command}' refuses until what is marked STOP is settled."),
        };
        Self::new(findings, summary)
    }

    /// The report of a command that has not begun: only what is in its way.
    pub(crate) fn of_refusal(mut findings: Vec<Finding>) -> Self {
        findings.retain(|finding| finding.verdict >= Verdict::Wait);
        let summary = match worst(&findings) {
            Verdict::Stop => "This host serves as before. Settle what is marked STOP, and run the command again.",
            _ => {
                "This host serves as before. Run the command again later or with a longer --wait; --force goes on regardless."
            }
        };
        Self::new(findings, summary)
    }

    pub const fn exit_code(&self) -> u8 {
        match self.verdict {
            Verdict::Fine | Verdict::Note => 0,
            Verdict::Wait => 1,
            Verdict::Stop => 2,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for run in self.findings.chunk_by(|one, next| one.topic == Topic::Heal && next.topic == Topic::Heal) {
            run.iter().take(HEALS_SHOWN_MAX).try_for_each(|finding| writeln!(f, "{finding}"))?;
            if run.len() > HEALS_SHOWN_MAX {
                writeln!(f, "note  {} more heals are pending; --json lists all.", run.len() - HEALS_SHOWN_MAX)?;
            }
        }
        writeln!(f, "{}", self.summary)
    }
}

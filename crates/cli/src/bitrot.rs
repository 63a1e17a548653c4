//! The words of `volume bitrot`.

use mortar_api::bitrot::{BitrotChange, ChangeBitrot, Scrub, ScrubFrequency, ScrubThrottle};

use crate::Command;

pub(crate) fn bitrot(volume: String, words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((&verb, rest)) = words.split_first() else { return Err(String::new()) };
    let invalid = |word: &str| format!("Invalid option {word} for bitrot");
    let number = |word: &str| word.parse().ok().filter(|number| *number > 0).ok_or_else(|| invalid(word));
    let change = match (verb, rest) {
        ("enable", []) => BitrotChange::Enable,
        ("disable", []) => BitrotChange::Disable,
        ("scrub", ["pause"]) => BitrotChange::Pause,
        ("scrub", ["resume"]) => BitrotChange::Resume,
        ("scrub", [what @ ("status" | "ondemand")]) => {
            return Ok(Command::Scrub(Scrub { volume, starts: *what == "ondemand" }));
        }
        ("scrub", [word]) => return Err(invalid(word)),
        ("scrub-throttle", [word]) => BitrotChange::Throttle(ScrubThrottle::of(word).ok_or_else(|| invalid(word))?),
        ("scrub-frequency", [word]) => BitrotChange::Frequency(ScrubFrequency::of(word).ok_or_else(|| invalid(word))?),
        ("signing-time", [word]) => BitrotChange::SigningTime(number(word)?),
        ("signer-threads", [word]) => BitrotChange::SignerThreads(number(word)?),
        (
            "enable" | "disable" | "scrub" | "scrub-throttle" | "scrub-frequency" | "signing-time" | "signer-threads",
            _,
        ) => {
            return Err(String::new());
        }
        _ => return Err(format!("Invalid bit rot option : {verb}")),
    };
    Ok(Command::ChangeBitrot(ChangeBitrot { volume, change }))
}

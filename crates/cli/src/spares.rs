//! The words of `pool spare` and `pool maintenance`.

use mortar_api::spares::{ChangeSpares, Loss};
use mortar_logic::values;

use crate::Command;
use crate::growth::one;

pub(crate) fn spare(words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let change = match words[..] {
        ["list"] => return Ok(Command::ListSpares),
        ["add", at] | ["add", at, "force"] => ChangeSpares::Add { at: one(at)?, force: words.len() == 3 },
        ["remove", at] => ChangeSpares::Remove { at: one(at)? },
        ["wait", after @ ("disk" | "host"), time] => {
            let seconds = values::seconds(time).and_then(|seconds| u32::try_from(seconds).ok());
            let seconds = seconds.ok_or_else(|| format!("{time} is no time. Write it as 90s, 30m, 12h or 2d."))?;
            ChangeSpares::Wait { after: if after == "disk" { Loss::Disk } else { Loss::Host }, seconds }
        }
        _ => return Err(String::new()),
    };
    Ok(Command::ChangeSpares(change))
}

pub(crate) fn maintenance(state: &str) -> Result<Command, String> {
    let is_on = values::boolean(state).ok_or_else(String::new)?;
    Ok(Command::ChangeSpares(ChangeSpares::Maintenance { is_on }))
}

//! Counts the messages that a host of the lab sends to another, whatever system it runs.

use anyhow::{Context, Result};

use crate::lab::Host;

/// A counter of the TCP packets that end a send. Requests that leave together count once, acknowledgements not at all.
pub struct Messages<'a> {
    from: &'a Host,
}

impl<'a> Messages<'a> {
    /// Starts at zero, and ends an earlier count of the same sender.
    pub fn count(from: &'a Host, to: &Host) -> Result<Self> {
        from.ok(&format!(
            "nft 'add table ip messages; delete table ip messages; add table ip messages
                  add chain ip messages sent {{ type filter hook output priority 0; }}
                  add rule ip messages sent ip daddr {} tcp flags psh counter'",
            to.address()
        ))?;
        Ok(Self { from })
    }

    pub fn sent(&self) -> Result<u64> {
        let rule = self.from.ok("nft list chain ip messages sent")?;
        let packets = rule.split_whitespace().skip_while(|word| *word != "packets").nth(1);
        packets.and_then(|packets| packets.parse().ok()).with_context(|| format!("no counter in {rule}"))
    }
}

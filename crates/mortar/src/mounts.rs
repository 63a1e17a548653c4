//! `mortar trace` and `mortar metrics`, which query the mounts of this machine.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use mortar_api::metrics::SlowOperation;
use mortar_api::process::{Reply, Request};
use mortar_api::status::{MOUNTS_DIR, Mount, Observe, Observed};
use mortar_cli::grammar::Trace;
use mortar_logic::terminal_text::{visible, visible_json};
use mortar_logic::time_spent::{TimeSpent, way};
use mortar_observe::metrics::{Page, Scope};
use mortar_rpc::control::Client;

/// Timeout for each mount, so that one that hangs does not keep the others from being queried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two polls for slow operations.
const EVERY: Duration = Duration::from_secs(1);

/// The mounts that answer, with their control sockets.
async fn mounts() -> Vec<(PathBuf, Mount, Observed)> {
    let mut mounts = Vec::new();
    for entry in std::fs::read_dir(MOUNTS_DIR).into_iter().flatten().flatten() {
        let socket = entry.path();
        let asking = async { Client::connect(&socket).await.ok()?.ask(Observe).await.ok() };
        let observed = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok().flatten();
        if let Some((mount, observed)) = observed.and_then(|observed| Some((observed.mount.clone()?, observed))) {
            mounts.push((socket, mount, observed));
        }
    }
    mounts.sort_by(|(_, one, _), (_, other, _)| (&one.directory, one.pid).cmp(&(&other.directory, other.pid)));
    mounts
}

/// The metrics of all mounts in Prometheus's text format.
pub(crate) async fn metrics() -> String {
    let mut page = Page::default();
    let mut names = Vec::new();
    for (_, mount, observed) in mounts().await {
        // Containers may each have a mount in the same place.
        let is_known = names.contains(&mount.directory);
        let name = if is_known { format!("{} ({})", mount.directory, mount.pid) } else { mount.directory };
        page.counted(&Scope::MOUNT, &[&mount.volume, &name], &observed.counted);
        names.push(name);
    }
    page.text()
}

/// Prints slow operations until the time is over or the output is closed.
pub(crate) async fn trace(options: &Trace) -> Result<()> {
    let socket = socket_of(options.directory.as_deref()).await?;
    let client = Client::connect(&socket).await.context("the mount does not answer; only root may look into it")?;
    let slower_us = options.slower.saturating_mul(1000);
    let began = Instant::now();
    loop {
        let Reply::Slow { operations } = client.request(&Request::Trace { slower_us }).await? else {
            bail!("this mount is of another version and cannot be traced");
        };
        let mut out = std::io::stdout().lock();
        for operation in operations {
            let line =
                if options.json { visible_json(&serde_json::to_string(&operation)?) + "\n" } else { told(&operation) };
            if out.write_all(line.as_bytes()).and_then(|()| out.flush()).is_err() {
                // The reader has closed the output.
                return Ok(());
            }
        }
        drop(out);
        if options.seconds.is_some_and(|seconds| began.elapsed() >= Duration::from_secs(seconds)) {
            return Ok(());
        }
        tokio::time::sleep(EVERY).await;
    }
}

async fn socket_of(directory: Option<&Path>) -> Result<PathBuf> {
    let mounts = mounts().await;
    let named =
        || mounts.iter().map(|(_, mount, _)| visible(&mount.directory).into_owned()).collect::<Vec<_>>().join(", ");
    let Some(directory) = directory else {
        return match &mounts[..] {
            [(socket, ..)] => Ok(socket.clone()),
            [] => bail!("no mount of Mortar's answers on this machine; only root may look into them"),
            _ => bail!("which mount? {}", named()),
        };
    };
    let real = std::path::absolute(directory)?;
    // One mount may lie below another: the innermost one has the directory.
    let above = mounts.iter().filter(|(_, mount, _)| real.starts_with(&mount.directory));
    let found = above.max_by_key(|(_, mount, _)| mount.directory.len());
    match found {
        Some((socket, ..)) => Ok(socket.clone()),
        None if mounts.is_empty() => {
            bail!("no mount of Mortar's answers on this machine; only root may look into them")
        }
        None => bail!("{} is on none of the mounts that answer: {}", directory.display(), named()),
    }
}

/// An operation and where its time went.
fn told(operation: &SlowOperation) -> String {
    let ms = |us: u64| format!("{:.1} ms", us as f64 / 1000.0);
    let (TimeSpent { mount, network, brick, disk, unknown }, waited_for) = way(operation);
    let second = operation.at_ms / 1000 % 86_400;
    let clock = format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60);
    let (kind, path, pid) = (&operation.operation, visible(&operation.path), operation.pid);
    let mut parts = vec![format!("mount {}", ms(mount))];
    let known = [("network", network), ("brick", brick), ("disk", disk), ("bricks that do not say more", unknown)];
    parts.extend(known.into_iter().filter(|(_, us)| *us > 0).map(|(part, us)| format!("{part} {}", ms(us))));
    let mut text =
        format!("{clock} UTC  {kind} {path} took {} (process {pid}): {}\n", ms(operation.took_us), parts.join(", "));
    for call in waited_for {
        text.push_str(&format!("    {} to {}: {}\n", call.operation, visible(&call.brick), ms(call.took_us)));
    }
    text
}

#[cfg(test)]
mod tests {
    use mortar_api::metrics::BrickCall;

    use super::*;

    #[test]
    fn a_slow_operation_says_where_its_time_went() {
        let call = BrickCall {
            brick: "gfs2:/b".to_owned(),
            operation: "FSYNC".to_owned(),
            after_us: 500,
            took_us: 119_000,
            brick_us: Some(117_000),
            disk_us: Some(116_000),
        };
        let operation = SlowOperation {
            at_ms: 3_723_000,
            operation: "FSYNC".to_owned(),
            path: "/mail/a\n".to_owned(),
            pid: 7,
            took_us: 120_000,
            calls: vec![call],
        };
        let expected = "01:02:03 UTC  FSYNC /mail/a\\n took 120.0 ms (process 7): mount 1.0 ms, network 2.0 ms, brick 1.0 ms, disk 116.0 ms
    FSYNC to gfs2:/b: 119.0 ms
";
        assert_eq!(told(&operation), expected);
    }
}

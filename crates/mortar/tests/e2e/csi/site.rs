//! The driver's processes on the hosts of a lab, each in a container of its own.

use std::fmt::Debug;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_csi::grpc::{self, Code};
use mortar_csi::spec::Empty;
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::wait;
use prost::Message;

use crate::cluster;

/// Timeout for each step on a busy machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

/// The kubelet's folder. Mounts below it propagate between a host and its containers, in both directions.
pub(super) const KUBELET: &str = "/run/kubelet";

/// The caller's end of a socket of the driver.
#[derive(Clone)]
pub(super) struct Socket(PathBuf);

impl Socket {
    /// `method` is `SERVICE/METHOD`.
    pub(super) fn call<A: Message + Default>(&self, method: &str, request: &impl Message) -> Result<A> {
        let path = format!("/csi.v1.{method}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let answer =
            runtime.block_on(async { tokio::time::timeout(PATIENCE, grpc::call(&self.0, &path, request)).await });
        answer?.context(path)
    }

    pub(super) fn ok(&self, method: &str, request: &impl Message) -> Result<()> {
        self.call(method, request).map(|Empty {}| ())
    }

    /// Repeats a call that had to wait for another one for too long, as Kubernetes does.
    pub(super) fn insist<A: Message + Default>(&self, method: &str, request: &impl Message) -> Result<A> {
        let mut answer = None;
        wait::until(PATIENCE, || code(answer.insert(self.call(method, request))) != Some(Code::Aborted));
        answer.context("no call was made")?
    }

    pub(super) fn refuses(&self, method: &str, request: &(impl Message + Debug), expected: Code) -> Result<()> {
        let answer = self.ok(method, request);
        ensure!(code(&answer) == Some(expected), "{method} of {request:?}: {answer:?} instead of {expected:?}");
        Ok(())
    }
}

/// The code of a call that the driver has refused.
pub(super) fn code<A>(answer: &Result<A>) -> Option<Code> {
    Some(answer.as_ref().err()?.downcast_ref::<grpc::Status>()?.code)
}

/// Runs `work` for the numbers below `count` at the same moment.
pub(super) fn together<T: Send>(count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let (start, work) = (&std::sync::Barrier::new(count), &work);
    std::thread::scope(|scope| {
        let spawn = |number| {
            scope.spawn(move || {
                start.wait();
                work(number)
            })
        };
        let threads: Vec<_> = (0..count).map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// One process of the driver, in namespaces of its own for mounts and process ids: what it starts dies with it.
pub(super) struct Container<'a> {
    host: &'a Host,
    /// The words after `mortar csi`.
    words: String,
    pub(super) socket: Socket,
    runner: Child,
}

impl<'a> Container<'a> {
    pub(super) fn keeper(lab: &'a Lab, host: &str) -> Result<Self> {
        let shares = format!(
            "mountpoint -q {KUBELET} || {{ mkdir {KUBELET} && mount --bind --make-shared {KUBELET} {KUBELET}; }}"
        );
        lab.host(host).ok(&shares)?;
        Self::start(lab, host, "keeper", "keeper --socket /run/csi/keeper.sock".to_owned())
    }

    /// To be started after the host's keeper.
    pub(super) fn node(lab: &'a Lab, host: &str) -> Result<Self> {
        let words = format!(
            "node --endpoint unix:///run/csi/node.sock --servers gfs1 --state-dir /run/csi/node --node-id {host} \
             --keeper /run/csi/keeper.sock --count-every 1"
        );
        Self::start(lab, host, "node", words)
    }

    pub(super) fn controller(lab: &'a Lab, host: &str, volumes: &str) -> Result<Self> {
        let words = format!(
            "controller --endpoint unix:///run/csi/controller.sock --servers gfs1 --state-dir /run/csi/controller \
             --volumes {volumes}"
        );
        Self::start(lab, host, "controller", words)
    }

    fn start(lab: &'a Lab, host: &str, name: &str, words: String) -> Result<Self> {
        let socket = Socket(cluster::seen_from_outside(lab, host, &format!("/run/csi/{name}.sock")));
        let host = lab.host(host);
        let runner = Self::run(host, &words, &socket)?;
        Ok(Self { host, words, socket, runner })
    }

    fn run(host: &Host, words: &str, socket: &Socket) -> Result<Child> {
        let runner = host.spawn(&format!(
            "exec unshare --mount --propagation unchanged --pid --kill-child --mount-proc \
             mortar csi {words} >>/var/log/mortar/csi.log 2>&1"
        ))?;
        let listens =
            wait::until(PATIENCE, || code(&socket.ok("Identity/Probe", &Empty {})) != Some(Code::Unavailable));
        ensure!(listens, "mortar csi {words} does not listen");
        Ok(runner)
    }

    /// Kills the process and all that it has started.
    pub(super) fn kill(&mut self) -> Result<()> {
        ensure!(self.host.kill(&format!("mortar csi {}", self.words)) > 0, "mortar csi {} was not running", self.words);
        self.runner.wait()?;
        let is_gone = || !self.host.processes().iter().any(|(_, words)| words.contains(&self.words));
        let is_deaf = || std::os::unix::net::UnixStream::connect(&self.socket.0).is_err();
        ensure!(wait::until(PATIENCE, || is_gone() && is_deaf()), "mortar csi {} does not die", self.words);
        Ok(())
    }

    pub(super) fn start_again(&mut self) -> Result<()> {
        self.runner = Self::run(self.host, &self.words, &self.socket)?;
        Ok(())
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.kill()?;
        self.start_again()
    }

    /// Sends SIGTERM. unshare(1), whose words match too, ignores it.
    pub(super) fn terminate(&self) {
        self.host.signal(&format!("mortar csi {}", self.words), rustix::process::Signal::TERM);
    }

    pub(super) fn ends_well(&mut self) -> Result<()> {
        ensure!(wait::until(PATIENCE, || !matches!(self.runner.try_wait(), Ok(None))), "{} does not end", self.words);
        ensure!(self.runner.wait()?.success(), "{} has failed", self.words);
        Ok(())
    }
}

/// Waits until a line succeeds.
pub(super) fn comes_true(host: &Host, line: &str) -> Result<()> {
    wait::until(PATIENCE, || host.ok(line).is_ok());
    host.ok(line).map(drop)
}

/// Makes and starts a volume with one brick on `gfs1`, at `/srv/gfs/NAME`.
pub(super) fn plain_volume(lab: &Lab, name: &str) -> Result<()> {
    let line = format!("gluster volume create {name} gfs1:/srv/gfs/{name} && gluster volume start {name}");
    lab.host("gfs1").ok(&line).map(drop)
}

/// Adds the hosts' logs to a failure.
pub(super) fn with_logs(lab: &Lab, outcome: Result<()>) -> Result<()> {
    outcome.with_context(|| lab.hosts().map(cluster::logs).collect::<String>())
}

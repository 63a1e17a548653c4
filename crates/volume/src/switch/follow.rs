//! Keeps a mounted volume on its newest volfile, when the volfile server announces one or on `mount -o remount`.

use std::sync::Arc;
use std::time::Duration;

use mortar_client::getspec::VolfileServer;
use mortar_types::fop::DictReply;
use mortar_types::{Dict, Errno, Outcome, Reply, Value, keys};
use mortar_wire::volfile::{ParseError, Volfile};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::{Switch, SwitchCore, TakeError, Taken};

/// The most refresh requests that can be queued.
const REFRESHES_MAX: usize = 16;
/// The first pause before a change of the graph is retried. It doubles up to `RETRY_LONGEST`.
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_LONGEST: Duration = Duration::from_secs(30);

/// Receives the result of a refresh, once the newest volfile is in use or was rejected.
pub(super) type Refresh = oneshot::Sender<Result<(), Errno>>;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("it cannot be understood: {0}")]
    Parse(#[from] ParseError),
    #[error(transparent)]
    Take(#[from] TakeError),
}

impl Switch {
    /// Takes up every change of the volfile, for as long as this is polled.
    pub async fn follow(self: Arc<Self>, server: VolfileServer) {
        if let Some(contact) = server.contact() {
            self.core.absences.contact.get_or_init(|| contact);
        }
        self.follow_texts(server.volfile(), || server.refresh()).await;
    }

    /// Like [`Self::follow`], for any source. `fetch` gives `volfile` the newest text, and says whether it could.
    pub async fn follow_texts<F: Future<Output = bool> + Send>(
        &self,
        mut volfile: watch::Receiver<Arc<str>>,
        fetch: impl Fn() -> F + Send,
    ) {
        let (asking, mut asked) = mpsc::channel(REFRESHES_MAX);
        self.core.refreshes.store(Some(Arc::new(asking)));
        let mut waiting: Vec<Refresh> = Vec::new();
        let mut retry: Option<(Instant, Duration)> = None;
        loop {
            let at = retry.map_or_else(Instant::now, |(at, _)| at);
            tokio::select! {
                biased;
                changed = volfile.changed() => if changed.is_err() {
                    // The server's task never ends by itself.
                    std::future::pending::<()>().await;
                },
                Some(refresh) = asked.recv() => {
                    if !fetch().await {
                        // The caller may have given up.
                        let _ = refresh.send(Err(Errno::EHOSTUNREACH));
                        continue;
                    }
                    waiting.push(refresh);
                }
                () = tokio::time::sleep_until(at), if retry.is_some() => {}
            }
            let text = Arc::clone(&volfile.borrow_and_update());
            let answer = match self.take_text(&text).await {
                Err(Error::Take(error @ TakeError::Busy(_))) => {
                    let wait = retry.map_or(RETRY_FIRST, |(_, wait)| (wait * 2).min(RETRY_LONGEST));
                    tracing::info!(%error, ?wait, "the changed volume is taken up later");
                    retry = Some((Instant::now() + wait, wait));
                    continue;
                }
                Ok(Taken::Changed) => {
                    tracing::info!("the volume has changed and is used as it is now");
                    Ok(())
                }
                Ok(Taken::Unchanged) => Ok(()),
                Err(error) => {
                    tracing::error!(%error, "a changed volfile is not taken; the volume is used as it was");
                    Err(Errno::EINVAL)
                }
            };
            retry = None;
            for refresh in waiting.drain(..) {
                // The caller may have given up.
                let _ = refresh.send(answer);
            }
        }
    }

    async fn take_text(&self, text: &str) -> Result<Taken, Error> {
        Ok(self.take(&Volfile::parse(text)?).await?)
    }
}

impl SwitchCore {
    /// Answers [`keys::REFRESH`] when the newest volfile is in use.
    pub(super) async fn refresh(&self) -> Outcome<Reply> {
        let (done, answer) = oneshot::channel();
        let asking = self.refreshes.load_full().ok_or(Errno::EOPNOTSUPP)?;
        asking.send(done).await.map_err(|_| Errno::EOPNOTSUPP)?;
        answer.await.map_err(|_| Errno::EIO)??;
        let dict = Dict::new().with(keys::REFRESH, Value::str("done"));
        Ok(DictReply { len: 0, dict: Some(dict), xdata: None }.into())
    }
}

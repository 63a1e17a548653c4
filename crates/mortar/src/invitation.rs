//! `mortar client join`: this host uses an invitation.

use anyhow::{Context as _, Result, anyhow};
use mortar_cli::Output;
use mortar_cli::access::words::JoinWords;
use mortar_client::getspec::{self, GetspecError, GetspecOptions, VolfileServer};
use mortar_client::host_key;
use mortar_rpc::tls::ClientTls;
use mortar_types::Errno;

/// The token holds the server's key, so the secret goes to no other machine.
pub(crate) async fn join(JoinWords { server, volume, token }: &JoinWords) -> Result<Output> {
    let endpoint = getspec::endpoint(server).with_context(|| format!("{server}: expected HOST:PORT"))?;
    let parts = token.trim().split_once('-').and_then(|(secret, key)| Some((secret, key.parse().ok()?)));
    let (secret, server_key) =
        parts.context("the token is not whole; copy the line of 'mortar client invite' again")?;
    let tls = ClientTls { key: host_key::stored()?, servers: Some([server_key].into()), unless_local: false };
    let asked = GetspecOptions {
        tls: Some(tls),
        invitation: Some(secret.to_owned()),
        ..GetspecOptions::new(vec![endpoint], volume)
    };
    match VolfileServer::connect(asked).await {
        Ok(_) => Ok(Output::out(format!("This host may mount {volume} now.\n")).visible()),
        Err(GetspecError::Refused { errno: Errno::EPERM, .. }) => Err(anyhow!(
            "the invitation is used up, revoked or older than an hour; make a new one: mortar client invite"
        )),
        Err(GetspecError::Refused { errno: Errno::ENOTCONN, .. }) => {
            Err(anyhow!("the pool has no quorum to record this host; try again when its members are back"))
        }
        Err(error) => Err(error.into()),
    }
}

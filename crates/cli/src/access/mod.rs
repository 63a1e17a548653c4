//! The commands about who gets in: `mortar client`, `pool secure`, `pool open`, `pool rotate`, `pool audit`,
//! `peer accept` and `peer revoke`. `words` parses those of `mortar client`, and `face::access` words the answers.

pub mod words;

use std::collections::BTreeMap;
use std::io::{stdin, stdout};

use mortar_api::access::{
    AcceptProbe, Admit, Allow, DoorState, GetAudit, Invite, ListClients, Revoke, RevokeMember, Rotate, Secure, Unsecure,
};

use crate::client::{CallError, Client};
use crate::execute::Answer;
use crate::face::{self, Output};
use crate::prompt::{self, Reply};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessCommand {
    List,
    Admit(Admit),
    Allow(Allow),
    Revoke(Revoke),
    Invite(Invite),
    /// `volume` `None`: every volume whose door is not shut.
    Secure {
        volume: Option<String>,
        check: bool,
    },
    Open(Unsecure),
    Rotate,
    Audit(GetAudit),
    AcceptProbe(AcceptProbe),
    RevokeMember(RevokeMember),
}

pub(crate) async fn execute(client: &Client, command: &AccessCommand) -> Result<Answer, CallError> {
    Ok(match command {
        AccessCommand::List => Answer::Clients(client.call(&ListClients {}).await?),
        AccessCommand::Admit(admit) => Answer::Names(client.call(admit).await?),
        AccessCommand::Allow(allow) => Answer::Names(client.call(allow).await?),
        AccessCommand::Revoke(revoke) => Answer::Names(client.call(revoke).await?),
        AccessCommand::Invite(invite) => Answer::Invited(client.call(invite).await?),
        AccessCommand::Secure { volume, check } => {
            let mut hosts = BTreeMap::new();
            for volume in to_secure(client, volume.as_deref()).await? {
                hosts.insert(volume.clone(), client.call(&Secure { volume, check: *check }).await?);
            }
            Answer::Hosts(hosts)
        }
        AccessCommand::Rotate => Answer::DueKeys(client.call(&Rotate {}).await?),
        AccessCommand::Audit(audit) => Answer::Audit(client.call(audit).await?),
        AccessCommand::Open(open) => client.call(open).await.map(|()| Answer::Done)?,
        AccessCommand::AcceptProbe(accept) => client.call(accept).await.map(|()| Answer::Done)?,
        AccessCommand::RevokeMember(revoke) => client.call(revoke).await.map(|()| Answer::Done)?,
    })
}

async fn to_secure(client: &Client, named: Option<&str>) -> Result<Vec<String>, CallError> {
    if let Some(volume) = named {
        return Ok(vec![volume.to_owned()]);
    }
    let volumes = client.call(&ListClients {}).await?.volumes.into_iter();
    Ok(volumes.filter(|(_, door)| *door != DoorState::Shut).map(|(name, _)| name).collect())
}

/// `pool secure` at a terminal: shows each volume's hosts, and asks before it shuts the others out.
pub(crate) async fn secure_in_turn(client: &Client, named: Option<&str>) -> Result<Output, CallError> {
    let volumes = to_secure(client, named).await?;
    if volumes.is_empty() {
        return Ok(Output::out(face::access::secured(&BTreeMap::new(), false)));
    }
    for volume in volumes {
        for check in [true, false] {
            let hosts = client.call(&Secure { volume: volume.clone(), check }).await?;
            crate::run::print(&Output::out(face::access::secured(&[(volume.clone(), hosts)].into(), check)).visible());
            let ask = || prompt::ask(&format!("Secure {volume}?"), &mut stdin().lock(), &mut stdout().lock());
            if check && !matches!(ask(), Ok(Reply::Yes)) {
                break;
            }
        }
    }
    Ok(Output::default())
}

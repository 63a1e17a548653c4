//! The commands of `volume geo-replication`.

use std::sync::Arc;

use axum::Router;
use mortar_api::mirror::{
    ListMirrors, ListedMirror, MirrorAction, MirrorActivity, MirrorRole, MirrorSetting, RemoteVolume, SteerMirror,
};
use mortar_api::volume::{BrickRef, Changed};
use mortar_api::{Error, ErrorKind};
use mortar_logic::health::mirrors::summary;
use mortar_logic::pool::mirror::{Handover, LiveTree, Mirror, MirrorChange, MirrorRefusal, MirrorSite, MirrorStep};
use mortar_logic::pool::{Brick, Command, Volume, check};
use mortar_sys::clock::now_ms;

use super::routing::route;
use crate::members::node::{Node, refusal_error};
use crate::mirror::link::{Greeting, introduce};
use crate::mirror::{MirrorEnd, refused};
use crate::mortard::Mortard;
use crate::{audit, observe};

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: ListMirrors| async move { list(&mortard, &request).await });
    // A promotion goes on after Ctrl-C.
    route(router, |mortard, request: SteerMirror| async move {
        audit::spawn(steer(Arc::clone(&mortard.node), request)).await.map_err(Error::internal)?
    })
}

fn conflict(message: String) -> Error {
    Error::new(ErrorKind::Conflict, message)
}

async fn list(mortard: &Mortard, request: &ListMirrors) -> Result<Vec<ListedMirror>, Error> {
    let view = mortard.node.view();
    let volumes = match &request.volume {
        Some(name) => vec![Node::find_volume(&view.state, name)?],
        None => view.state.volumes.values().collect(),
    };
    let (observed, mut listed) =
        (observe::observation(&mortard.node, &mortard.observer, &view.state).await, Vec::new());
    for volume in volumes {
        let brick = |it: &Brick| (BrickRef { host: it.host.clone(), path: it.path.clone() }, it.node);
        let named =
            volume.mirrors.all.iter().filter(|it| request.other.as_ref().is_none_or(|other| it.is_named(other)));
        listed.extend(named.map(|mirror| ListedMirror {
            volume: volume.name.clone(),
            bricks: volume.bricks.iter().map(brick).collect(),
            set_len: volume.layout.set_len(),
            summary: summary(&observed, volume, mirror),
        }));
    }
    Ok(listed)
}

async fn steer(node: Arc<Node>, SteerMirror { volume, other, action, force }: SteerMirror) -> Result<Changed, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &volume)?;
    let warning = match action {
        MirrorAction::Create => {
            let other = other.ok_or_else(|| Error::new(ErrorKind::Invalid, "Name the secondary as HOST::VOLUME."))?;
            create(&node, volume, other, force).await.map(|()| None)?
        }
        MirrorAction::Accept(code) => {
            let change = MirrorChange::Accept { code: code.to_ascii_uppercase() };
            node.write(Command::ChangeMirrors { volume: volume.name.clone(), change }).await.map(|_| None)?
        }
        action => {
            let mirror = volume.mirror(other.as_ref()).map_err(refused)?;
            let end = MirrorEnd { node: Arc::clone(&node), volume: volume.name.clone(), other: mirror.other.volume_id };
            change(&end, volume, mirror, action, force).await?
        }
    };
    Ok(Changed { name: volume.name.clone(), id: volume.id, warnings: warning.into_iter().collect() })
}

async fn create(node: &Arc<Node>, volume: &Volume, other: RemoteVolume, force: bool) -> Result<(), Error> {
    let adding = |mirror: &Mirror| Command::ChangeMirrors {
        volume: volume.name.clone(),
        change: MirrorChange::Add { mirror: Box::new(mirror.clone()) },
    };
    let (volume_id, members, keys) = Default::default();
    let unknown = MirrorSite { volume: other.volume.clone(), volume_id, members, keys };
    let mut mirror =
        Mirror::new(unknown, other.host.clone(), (other.host.clone(), node.options.port), MirrorRole::Primary);
    if volume.mirror(Some(&other)).is_ok() && !force {
        return Err(refused(MirrorRefusal::Exists { volume: volume.name.clone(), other: other.to_string() }));
    }
    // The other volume must not be closed for a mirror that this one refuses.
    check(&node.view().state, &adding(&mirror)).map_err(|refusal| refusal_error(&refusal))?;
    node.version_to_raise(&adding(&mirror)).await?;
    node.record_missing_keys().await?;
    mirror.other = introduce(node, mirror.first_address.clone(), Greeting::of(node, volume, &mirror), force).await?;
    let end = |other| MirrorEnd { node: Arc::clone(node), volume: volume.name.clone(), other };
    if force && volume.mirrors.with(mirror.other.volume_id).is_some() {
        return end(mirror.other.volume_id).steer(MirrorStep::Describe(mirror.other)).await;
    }
    if let Ok(former) = volume.mirror(Some(&other)) {
        // The other site was built anew under its old names.
        end(former.other.volume_id).steer(MirrorStep::Remove).await?;
    }
    node.write(adding(&mirror)).await.map(drop)
}

/// Returns a note for the admin.
async fn change(
    end: &MirrorEnd,
    volume: &Volume,
    mirror: &Mirror,
    action: MirrorAction,
    force: bool,
) -> Result<Option<String>, Error> {
    use MirrorActivity::{Paused, Started, Stopped};
    let (other, is_primary) = (mirror.remote(), mirror.role == MirrorRole::Primary);
    let session = |state: &str| conflict(format!("geo-replication session between {} & {other} {state}", volume.name));
    let activity = match (action, mirror.activity) {
        (MirrorAction::Configure(setting), _) => return end.steer(MirrorStep::Configure(setting)).await.map(|()| None),
        (MirrorAction::SetCheckpoint, _) => {
            return end.steer(MirrorStep::Configure(MirrorSetting::CheckpointMs(Some(now_ms())))).await.map(|()| None);
        }
        (MirrorAction::Promote, _) => return promote(end, false, force).await,
        (MirrorAction::Demote, _) => return demote(end, mirror, false, force).await,
        (MirrorAction::FailBack, _) => return demote(end, mirror, true, force).await,
        (MirrorAction::Delete, _) if !is_primary => {
            let note = promote(end, true, force).await?;
            return end.steer(MirrorStep::Remove).await.map(|()| note);
        }
        (MirrorAction::Delete, Started | Paused) if !force => {
            return Err(session("is still active. Please stop the session and retry."));
        }
        (MirrorAction::Delete, _) => {
            let note = format!(
                "{other} keeps its part of the mirror, and as a secondary stays read-only, until you run there: mortar volume geo-replication {} delete",
                other.volume
            );
            return end.steer(MirrorStep::Remove).await.map(|()| Some(note));
        }
        _ if !is_primary => {
            return Err(refused(MirrorRefusal::NotPrimary { volume: volume.name.clone(), other: other.to_string() }));
        }
        (MirrorAction::Start, Started) if !force => return Err(session("already started")),
        (MirrorAction::Start, Paused) if !force => return Err(session("is Paused. Please use resume")),
        (MirrorAction::Pause, Paused) if !force => return Err(session("already Paused.")),
        (MirrorAction::Start, _) | (MirrorAction::Resume, Paused) => Started,
        (MirrorAction::Resume, Started) if force => Started,
        (MirrorAction::Resume, _) => return Err(session("is not Paused.")),
        (MirrorAction::Pause, Started | Paused) => Paused,
        (MirrorAction::Stop, now) if force || matches!(now, Started | Paused) => Stopped,
        _ => return Err(session("is not running.")),
    };
    end.steer(MirrorStep::SetActivity(activity)).await.map(|()| None)
}

/// `is_deleted`: the mirror is deleted afterwards.
async fn promote(end: &MirrorEnd, is_deleted: bool, force: bool) -> Result<Option<String>, Error> {
    let (volume, mirror) = end.read()?;
    let (name, other) = (&volume.name, mirror.remote());
    let is_partial = mirror.tree == LiveTree::HalfWritten && volume.shown_snapshot().is_none();
    if mirror.role == MirrorRole::Secondary && !force {
        let why = match end.greet(None).await.map(|greeted| greeted.greeting.standing) {
            _ if is_partial => Some(format!("{name} has only a part of its first copy. To use that, add 'force'.")),
            Ok(it) if it.role == MirrorRole::Secondary || it.activity != MirrorActivity::Started => None,
            Ok(_) if is_deleted => {
                Some(format!("The primary {other} still sends. Stop the mirror there, or add 'force'."))
            }
            Ok(_) => Some(format!(
                "The primary {other} answers. To exchange the roles without a loss: mortar volume geo-replication {name} \
                 switchover. To have both sites take changes, add 'force'."
            )),
            Err(_) => (mirror.handover == Some(Handover::Offered)).then(|| {
                format!("{other} has got all changes, and may be the primary now. If it is lost, add 'force'.")
            }),
        };
        why.map_or(Ok(()), |why| Err(conflict(why)))?;
    }
    end.promote().await?;
    Ok(match volume.option("features.read-only").is_some_and(mortar_logic::values::is_on) {
        _ if is_partial => {
            Some("It has only a part of the first copy: files are missing, and others are incomplete.".to_owned())
        }
        true => Some(format!("It is still read-only by its option: mortar volume set {name} features.read-only off")),
        false => None,
    })
}

async fn demote(end: &MirrorEnd, mirror: &Mirror, wants_handover: bool, force: bool) -> Result<Option<String>, Error> {
    let (other, was_primary, mut term) = (mirror.remote(), mirror.role != MirrorRole::Secondary, mirror.term);
    if wants_handover || was_primary && !force {
        let standing = end.greet(None).await?.greeting.standing;
        if was_primary && !force && standing.role != MirrorRole::Primary {
            let why = "To exchange the roles, run 'switchover' there.";
            return Err(conflict(format!("{other} has not been promoted, so this site stays the primary. {why}")));
        }
        if was_primary && !force && standing.term < mirror.term {
            let why = "To give its changes up all the same, add 'force'.";
            return Err(conflict(format!("This site was promoted later than {other}. Run the command there. {why}")));
        }
        term = standing.term;
    }
    end.steer(MirrorStep::Demote { wants_handover, term }).await?;
    Ok(was_primary.then(|| format!("What {other} has not got is kept here as a snapshot unsent-{}_GMT-…", end.volume)))
}

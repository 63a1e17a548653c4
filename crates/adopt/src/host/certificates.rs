//! This host's certificates, for the volumes that use GlusterFS's TLS.

use mortar_logic::pool::Volume;
use mortar_rpc::tls::CertificateFiles;
use uuid::Uuid;

use crate::report::{Finding, Topic, Verdict};

/// The finding for a volume whose bricks on this host no client could reach under Mortar.
pub(crate) fn unusable(volume: &Volume, node: Uuid) -> Option<Finding> {
    if !volume.wants_certificates() || volume.bricks.iter().all(|brick| brick.node != node) {
        return None;
    }
    let option = |in_volfile: &str| match in_volfile.strip_prefix("transport.socket.ssl-")? {
        "cert-depth" => volume.option("ssl.certificate-depth"),
        name => volume.option(&format!("ssl.{name}")),
    };
    let error = CertificateFiles::of_options(option).check_adopted().err()?;
    let finding = Finding::new(Verdict::Stop, Topic::Volume, format!("volume {}", volume.name), format!("{error}."));
    Some(finding.advise("Replace the file. docs/security.md lists the keys and signatures that Mortar takes."))
}

//! `auth.allow` and `auth.reject`, as the bricks would apply them to a host.

use std::net::IpAddr;

use mortar_brick::auth::{AddressList, Claim, Origin, Resolved, Rules, Verdict};
use mortar_logic::pool::Volume;

use crate::members::resolve;

/// Whether the host may mount the whole volume.
pub(super) async fn admit_to_root(volume: &Volume, address: IpAddr) -> bool {
    let list = |key: &str| volume.option(key).map(AddressList::parse);
    let rules = Rules {
        allow: list("auth.allow").or_else(|| Some(AddressList::parse("*"))),
        reject: list("auth.reject"),
        ..Rules::default()
    };
    let mut resolved = Resolved::new();
    for name in rules.host_names() {
        resolved.insert(name.to_owned(), resolve::addresses(name).await.into_iter().collect());
    }
    // The port counts only with `server.allow-insecure off`, which these rules leave out.
    let origin = Origin::Address(address, 0);
    let claim = Claim { origin, username: None, password: None, certificate_name: None, subdir: "/" };
    rules.judge(&claim, &resolved) != Verdict::Refused
}

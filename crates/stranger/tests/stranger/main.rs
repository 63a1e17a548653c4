//! What a host gets that nobody has let in.

mod fuzz;
mod limits;
mod table;

use mortar_stranger::site::Site;

/// `None`, with the reason printed, where no brick can be made.
fn site() -> Option<Site> {
    mortar_testkit::needs::trusted_xattrs().then(Site::start)
}

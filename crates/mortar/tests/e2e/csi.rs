//! The driver for Kubernetes, called over its sockets as the kubelet and the sidecars call it.

mod controller;
mod limits;
mod node;
mod requests;
mod site;
mod snapshots;
mod two_nodes;

use mortar_testkit::needs;

use crate::cluster;

#[test]
fn the_controller_answers_as_the_specification_demands() {
    if needs::met("the_controller_answers_as_the_specification_demands", &needs::QUICK_LAB) {
        cluster::must(controller::conforms());
    }
}

#[test]
fn a_node_answers_as_the_specification_demands() {
    if needs::met("a_node_answers_as_the_specification_demands", &needs::QUICK_LAB) {
        cluster::must(node::conforms());
    }
}

#[test]
fn two_nodes_write_one_volume_while_their_drivers_are_killed() {
    if needs::met("two_nodes_write_one_volume_while_their_drivers_are_killed", &needs::QUICK_LAB) {
        cluster::must(two_nodes::write_together());
    }
}

#[test]
fn a_claim_has_its_size_on_a_volume_with_quota() {
    if needs::met("a_claim_has_its_size_on_a_volume_with_quota", &needs::QUICK_LAB) {
        cluster::must(limits::are_kept());
    }
}

#[test]
fn a_claim_is_made_from_a_snapshot_and_from_another_claim() {
    if needs::met("a_claim_is_made_from_a_snapshot_and_from_another_claim", &needs::QUICK_LAB) {
        cluster::must(snapshots::are_copied());
    }
}

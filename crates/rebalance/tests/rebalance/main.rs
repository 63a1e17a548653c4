//! Moves of files between replica sets of real brick stores: complete, cut off at every step, and under writing clients.

mod clients;
mod crash;
mod fixture;
mod locks;
mod moves;
mod resumed;

//! A link with a delay between a host and the lab's switch. It needs no `netem`, which some kernels lack.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use mortar_testkit::lab::Host;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tun_tap::{Iface, Mode};

const FRAME_BYTES_MAX: usize = 2048;
/// The largest frame that only acknowledges: headers of Ethernet, IP and TCP with its timestamps.
const ACKNOWLEDGEMENT_BYTES: usize = 14 + 20 + 32;

/// Delays what the host sends, so a round trip takes `delay` longer. It lasts as long as the program.
pub(crate) struct SlowLink {
    round_trips: Arc<AtomicU64>,
}

impl SlowLink {
    /// Must be called before the host has connections.
    pub(crate) fn insert(host: &Host, delay: Duration) -> Result<Self> {
        let network = File::open(format!("/proc/{}/ns/net", host.holder_pid()))?;
        let open = thread::spawn(move || -> Result<_> {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok((Iface::without_packet_info("near", Mode::Tap)?, Iface::without_packet_info("far", Mode::Tap)?))
        });
        let (near, far) = open.join().map_err(|_| anyhow!("the link's devices cannot be made"))??;
        let (near, far, address) = (Arc::new(near), Arc::new(far), host.address());
        host.ok(&format!(
            "set -e; ip addr flush dev eth0; ip link add wire up type bridge; ip link set eth0 master wire
             ip link set far master wire up txqueuelen 10000; ip link set near up txqueuelen 10000
             ip addr add {address}/24 dev near; echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore"
        ))?;
        let round_trips = Arc::new(AtomicU64::new(0));
        let (sending, sent) = mpsc::channel::<(Instant, Vec<u8>)>();
        let (from, counter) = (Arc::clone(&near), Arc::clone(&round_trips));
        thread::spawn(move || {
            let mut counted_until = Instant::now();
            each_frame(&from, |frame| {
                let now = Instant::now();
                if frame.len() > ACKNOWLEDGEMENT_BYTES && now >= counted_until {
                    counter.fetch_add(1, Ordering::Relaxed);
                    counted_until = now + delay;
                }
                drop(sending.send((now + delay, frame.to_vec())));
            });
        });
        let to = Arc::clone(&far);
        thread::spawn(move || {
            for (due, frame) in sent {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                // TCP repeats a frame that is lost.
                drop(to.send(&frame));
            }
        });
        thread::spawn(move || each_frame(&far, |frame| drop(near.send(frame))));
        Ok(Self { round_trips })
    }

    /// The round trips in a row so far: messages that are on the link together count once.
    pub(crate) fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

fn each_frame(device: &Iface, mut take: impl FnMut(&[u8])) {
    let mut frame = [0; FRAME_BYTES_MAX];
    while let Ok(bytes) = device.recv(&mut frame) {
        take(&frame[..bytes]);
    }
}

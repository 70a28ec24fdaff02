//! Joins two bridges with a link that delays every Ethernet frame.
//!
//! Not every kernel has netem, and a TCP relay would acknowledge data early, which hides slow start and small windows.
//! So the harness copies frames between two tap devices. It uses threads, so that a busy load client adds no delay.

use super::sandbox;
use anyhow::Context as _;
use relupd_sys::clock::{Monotonic, monotonic};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;
use tun_tap::{Iface, Mode};

/// Enough for an MTU of 1,500 bytes and the Ethernet header.
const FRAME_BYTES: usize = 2048;

/// About 24 MB, which is several of TCP's largest windows. The kernel drops frames when the queues are full.
const QUEUED_FRAMES: usize = 16_384;

struct DelayedFrame {
    received: Monotonic,
    bytes: Vec<u8>,
}

/// Like the bridges, the link lasts until the process exits.
pub(crate) fn join_bridges(first: &str, second: &str, round_trip: Duration) -> anyhow::Result<()> {
    let first = add_tap(first)?;
    let second = add_tap(second)?;
    forward(Arc::clone(&first), Arc::clone(&second), round_trip / 2);
    forward(second, first, round_trip / 2);
    Ok(())
}

fn add_tap(bridge: &str) -> anyhow::Result<Arc<Iface>> {
    let name = format!("tap-{bridge}");
    let tap = Iface::without_packet_info(&name, Mode::Tap)
        .context("cannot create a tap device to delay packets; check that /dev/net/tun exists")?;
    let queue = QUEUED_FRAMES.to_string();
    sandbox::run_tool("ip", &["link", "set", &name, "master", bridge, "txqueuelen", &queue, "up"])?;
    Ok(Arc::new(tap))
}

fn forward(from: Arc<Iface>, to: Arc<Iface>, delay: Duration) {
    let (sender, receiver) = sync_channel(QUEUED_FRAMES);
    thread::spawn(move || {
        if let Err(error) = receive(&from, &sender) {
            eprintln!("cannot forward frames from {}: {error:#}", from.name());
        }
    });
    thread::spawn(move || {
        if let Err(error) = deliver(&receiver, &to, delay) {
            eprintln!("cannot forward frames to {}: {error:#}", to.name());
        }
    });
}

fn receive(tap: &Iface, queue: &SyncSender<DelayedFrame>) -> anyhow::Result<()> {
    let mut buffer = [0; FRAME_BYTES];
    loop {
        let size = tap.recv(&mut buffer)?;
        queue.send(DelayedFrame { received: monotonic(), bytes: buffer[..size].to_vec() })?;
    }
}

fn deliver(queue: &Receiver<DelayedFrame>, tap: &Iface, delay: Duration) -> anyhow::Result<()> {
    for frame in queue {
        let waited = monotonic().since(frame.received);
        thread::sleep(delay.saturating_sub(waited));
        tap.send(&frame.bytes)?;
    }
    Ok(())
}

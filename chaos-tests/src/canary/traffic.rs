//! The requests that a node gets. Real and replayed rollouts draw them in the same way.

use crate::http;
use rand::Rng as _;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// The steps of the checkout that crash in the broken release.
pub const CRASHES: [&str; 12] = [
    "key",
    "match",
    "clause",
    "arithmetic",
    "undefined",
    "library",
    "throw",
    "spawn",
    "task",
    "view",
    "machine",
    "server",
];

/// The steps that respond with a 503, and slowly.
pub const STATUS: &str = "status";
pub const SLOW: &str = "slow";

/// The number of rare crashes that the app has.
const RARE: u32 = 200;

const PER_SECOND: f64 = 20.0;

/// Under uneven load, each node's rate changes this often.
const SHIFT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Request {
    /// `*` for a request that the server rejects.
    path: String,
    /// Whether it comes from one remote client, which the others do not.
    is_stranger: bool,
}

impl Request {
    #[must_use]
    pub fn to(path: &str) -> Self {
        Self { path: path.to_owned(), is_stranger: false }
    }

    #[must_use]
    pub fn checkout(step: &str) -> Self {
        Self::to(&format!("/checkout/{step}"))
    }

    pub(super) fn ordinary() -> Self {
        Self::to("/products")
    }

    /// No route matches it, and the router crashes.
    fn of_stranger() -> Self {
        Self { is_stranger: true, ..Self::to("/legacy/admin.php") }
    }

    /// All that `Traffic` sends, apart from the checkout.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let fixed =
            ["*", "/legacy/missing", "/legacy/database", "/legacy/cache", "/legacy/common/x"].map(Self::to);
        fixed.into_iter().chain([Self::ordinary(), Self::of_stranger()]).chain((0..RARE).map(Self::rare))
    }

    fn rare(number: u32) -> Self {
        Self::to(&format!("/legacy/rare/{number}"))
    }

    pub async fn send(&self, app: SocketAddr) -> anyhow::Result<u16> {
        let header = if self.is_stranger { "x-forwarded-for: 203.0.113.9\r\n" } else { "" };
        Ok(http::get_with(app, &self.path, header, http::PATIENCE).await?.status)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Some requests crash in every release, are malformed or end in a 404.
    pub is_noisy: bool,
    /// Each node gets from a tenth to three times the usual rate.
    pub is_uneven: bool,
    /// A step of the checkout, and its share of the requests.
    pub checkout: Option<(&'static str, f64)>,
    /// Half of the requests cannot reach the database or the cache.
    pub has_outage: bool,
    /// One client repeats a bad request against the first node.
    pub has_stranger: bool,
}

/// The clients of one node.
#[derive(Debug)]
pub(super) struct Clients {
    random: SmallRng,
    is_first: bool,
    /// The factor on the usual rate, and until when it applies.
    load: (f64, Duration),
}

impl Clients {
    pub(super) const fn new(random: SmallRng, is_first: bool) -> Self {
        Self { random, is_first, load: (1.0, Duration::ZERO) }
    }

    /// The time until the next request after `now`, and that request with its retries.
    pub(super) fn next(&mut self, traffic: &Traffic, now: Duration) -> (Duration, Vec<Request>) {
        let random = &mut self.random;
        if now >= self.load.1 {
            self.load = (0.1 * 30_f64.powf(random.random()), now + SHIFT);
        }
        let rate = PER_SECOND * if traffic.is_uneven { self.load.0 } else { 1.0 };
        let pause = Duration::from_secs_f64(-(1.0 - random.random::<f64>()).ln() / rate);
        let requests = match (traffic.checkout, random.random_range(0..1000)) {
            (Some((step, share)), _) if random.random_bool(share) => vec![Request::checkout(step)],
            (_, 600..) if traffic.has_outage => vec![Request::to("/legacy/database")],
            (_, 500..600) if traffic.has_outage => vec![Request::to("/legacy/cache")],
            (_, 100..150) if traffic.has_stranger && self.is_first => vec![Request::of_stranger()],
            (_, 0..30) if traffic.is_noisy => vec![Request::to("/legacy/common/x")],
            (_, 30..40) if traffic.is_noisy => vec![Request::to("*")],
            (_, 40..50) if traffic.is_noisy => vec![Request::to("/legacy/missing")],
            // The n-th is about 1/n times as frequent as the first. Its client tries up to three times.
            (_, 50..55) if traffic.is_noisy => {
                let number = f64::from(RARE).powf(random.random()) as u32 - 1;
                vec![Request::rare(number); random.random_range(1..=3)]
            }
            _ => vec![Request::ordinary()],
        };
        (pause, requests)
    }
}

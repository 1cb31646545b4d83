//! The network of the teaching labs, in which each request and each reply may be delayed or lost.

use std::ops::Range;

use fastrand::Rng;

use crate::network::{Delays, Direction};

/// The delays and losses of messages between nodes, and between clients and nodes.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The range from which the one-way delay of every message is drawn.
    pub one_way_us: Range<u64>,
    /// The longest additional delay of a request.
    pub request_delay_us_max: u64,
    /// The probability that a request is lost.
    pub request_loss: f64,
    /// The probability that a reply is lost, after the request has had its effect.
    pub reply_loss: f64,
    /// Whether two thirds of the replies are delayed by 200 ms to 2.2 s, most of them by less than
    /// half of that.
    pub long_reordering: bool,
    /// The probability that a message is duplicated.
    pub duplicate: f64,
    /// Whether the requests of clients and their replies are exempt from loss.
    pub spares_clients: bool,
}

impl Conditions {
    /// Returns a network with a small constant delay, and without losses or reordering.
    pub fn reliable() -> Conditions {
        Conditions {
            one_way_us: 100..101,
            request_delay_us_max: 0,
            request_loss: 0.0,
            reply_loss: 0.0,
            long_reordering: false,
            duplicate: 0.0,
            spares_clients: false,
        }
    }

    /// Returns a network that delays requests by up to 26 ms, and loses a tenth of the requests and
    /// a tenth of the replies.
    pub fn unreliable() -> Conditions {
        Conditions {
            request_delay_us_max: 26_000,
            request_loss: 0.1,
            reply_loss: 0.1,
            ..Conditions::reliable()
        }
    }

    /// Returns an unreliable network that also reorders replies by seconds.
    pub fn long_reordering() -> Conditions {
        Conditions { long_reordering: true, ..Conditions::unreliable() }
    }

    /// Returns a network with this many filters in a row, each of which drops 10.1 percent of the
    /// messages between nodes.
    pub fn drop_filters(filters: i32) -> Conditions {
        let loss = 1.0 - 0.899_f64.powi(filters);
        Conditions {
            request_loss: loss,
            reply_loss: loss,
            spares_clients: true,
            ..Conditions::reliable()
        }
    }

    pub(crate) fn delays(&self, direction: Direction, rng: &mut Rng) -> Delays {
        if rng.f64() < self.loss(direction) {
            return [None, None];
        }
        let is_twice = rng.f64() < self.duplicate;
        [Some(self.delay_us(direction, rng)), is_twice.then(|| self.delay_us(direction, rng))]
    }

    /// Draws the delay of a client's request or of its reply, or returns `None` if it is lost.
    pub(crate) fn client_delay_us(&self, direction: Direction, rng: &mut Rng) -> Option<u64> {
        let loss = self.loss(direction);
        (self.spares_clients || rng.f64() >= loss).then(|| self.delay_us(direction, rng))
    }

    fn loss(&self, direction: Direction) -> f64 {
        match direction {
            Direction::Request => self.request_loss,
            Direction::Reply => self.reply_loss,
        }
    }

    fn delay_us(&self, direction: Direction, rng: &mut Rng) -> u64 {
        let one_way_us = rng.u64(self.one_way_us.clone());
        if direction == Direction::Request {
            return one_way_us + rng.u64(0..=self.request_delay_us_max);
        }
        if self.long_reordering && rng.u32(0..900) < 600 {
            let most_ms = rng.u64(1..=2000);
            return one_way_us + 1000 * (200 + rng.u64(0..most_ms));
        }
        one_way_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(conditions: &Conditions, direction: Direction) -> Vec<u64> {
        let mut rng = Rng::with_seed(7);
        (0..10_000).flat_map(|_| conditions.delays(direction, &mut rng)).flatten().collect()
    }

    #[test]
    fn the_unreliable_network_has_the_loss_and_delay_of_the_labs() {
        let requests = sample(&Conditions::unreliable(), Direction::Request);
        let answers = sample(&Conditions::unreliable(), Direction::Reply);
        assert!(
            (8_900..9_100).contains(&requests.len()) && (8_900..9_100).contains(&answers.len())
        );
        assert!(
            requests.iter().all(|delay| *delay <= 26_100)
                && requests.iter().any(|delay| *delay > 25_000)
        );
        let held: Vec<u64> = sample(&Conditions::long_reordering(), Direction::Reply)
            .into_iter()
            .filter(|delay| *delay >= 200_000)
            .collect();
        assert!((5_800..6_200).contains(&held.len()), "two thirds of those that are not lost");
        assert!(
            held.iter().all(|delay| *delay <= 2_200_100)
                && held.iter().any(|delay| *delay > 1_900_000)
        );
        let early = held.iter().filter(|delay| **delay < 700_000).count();
        assert!(held.len() / 2 < early, "skewed low");
    }

    #[test]
    fn eight_drop_filters_lose_more_than_half_of_the_messages() {
        let through = sample(&Conditions::drop_filters(8), Direction::Request).len();
        assert!((4_000..4_500).contains(&through), "{through}");
    }
}
